"""A script that runs the `concoord` command for a data folder, and stops it when it is not needed.

`child.py CURRENT_FOLDER PROGRAMS_FILE replica ...` runs a replica until no program has the folder
open any more. Any other command is ended if its standard input closes. That input is a pipe from
the program that started the command, so the command never outlives the program.
"""

import contextlib
import fcntl
import os
import runpy
import signal
import sys
import threading


def _stop_after_last_program(programs: int) -> None:
    # This blocks until no program holds its shared lock. The replica then keeps the exclusive lock
    # until it exits, so a new program waits for that exit before it starts another replica.
    fcntl.flock(programs, fcntl.LOCK_EX)
    os.kill(os.getpid(), signal.SIGTERM)


def _end_with_program() -> None:
    os.read(0, 1)
    os._exit(1)


def _main() -> None:
    current_folder, programs_file, *command = sys.argv[1:]
    # Close the files inherited from the program, such as the listening socket of a web server.
    os.closerange(3, 1 + max(map(int, os.listdir("/dev/fd"))))  # noqa: PTH208 - faster to import
    # Fork again, so that the command is not a child of the program. A server such as gunicorn would
    # mistake the exit of any child for the exit of one of its own workers.
    if os.fork():
        os._exit(0)
    os.setsid()
    with contextlib.suppress(OSError):
        os.chdir(current_folder)
    if command[0] == "replica":
        # Keep the data folder open. Its address is derived from its inode number, which the system
        # can't give to another folder while this descriptor is open.
        os.open(_parent(_parent(programs_file)), os.O_RDONLY)
        programs = os.open(programs_file, os.O_RDONLY)
        threading.Thread(target=_stop_after_last_program, args=[programs], daemon=True).start()
    else:
        threading.Thread(target=_end_with_program, daemon=True).start()
    sys.argv[1:] = command
    package = _parent(_parent(_parent(__file__)))
    runpy.run_path(f"{package}/__main__.py", run_name="__main__")


def _parent(path: str) -> str:
    return path.rpartition("/")[0]


if __name__ == "__main__":
    _main()

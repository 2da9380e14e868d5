"""A script that runs the `concoord` command for a folder, and decides when it ends.

`child.py CURRENT_FOLDER PROGRAMS_FILE replica ...` runs until no program has the folder open. Any
other command runs until its standard input ends, which is a pipe from the program.
"""

import contextlib
import fcntl
import os
import runpy
import signal
import sys
import threading


def _stop_after_last_program(programs: int) -> None:
    # The lock stays until this process ends, so new programs wait for that.
    fcntl.flock(programs, fcntl.LOCK_EX)
    os.kill(os.getpid(), signal.SIGTERM)


def _end_with_program() -> None:
    os.read(0, 1)
    os._exit(1)


def _main() -> None:
    current_folder, programs_file, *command = sys.argv[1:]
    # The program may have inheritable files, such as the listening socket of a web server.
    os.closerange(3, 1 + max(map(int, os.listdir("/dev/fd"))))  # noqa: PTH208 - faster to import
    # A server such as gunicorn takes each child that ends for one of its workers.
    if os.fork():
        os._exit(0)
    os.setsid()
    with contextlib.suppress(OSError):
        os.chdir(current_folder)
    if command[0] == "replica":
        # The address of the folder stays its own while this descriptor is open.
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

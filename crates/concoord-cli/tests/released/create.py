"""Write the golden files of a release: `python create.py PROGRAM VERSION.tar.gz`."""

import subprocess
import sys
import tarfile
import tempfile
from contextlib import ExitStack
from pathlib import Path

PROGRAM, ARCHIVE = sys.argv[1:]
BOOT = ("-b", "127.0.0.1:14999")
# A class, a method that changes the object, its arguments, and a method that shows the state.
CALLS = [
    ("AtomicReference", "set", '[{"a": [1, 2.5, null, true]}]', "get"),
    ("Queue", "put", '["a"]', "get_nowait"),
    ("PriorityQueue", "put", "[3]", "get_nowait"),
    ("DelayQueue", "put", '["a"]', "qsize"),
    ("LockingQueue", "put", '["a"]', "qsize"),
    ("Map", "put", '["key", "value"]', "items"),
    ("Log", "append", '["line"]', "read"),
    ("Membership", "add", '["ann"]', "get_size"),
    ("Semaphore", "__concoordinit__", "[3]", "getvalue"),
    ("Event", "set", "[]", "is_set"),
    ("Barrier", "__concoordinit__", "[3]", "parties"),
    ("DoubleBarrier", "__concoordinit__", "[3]", "parties"),
    ("CountDownLatch", "try_set", "[3]", "getcount"),
]


def run(*arguments):
    return subprocess.check_output([PROGRAM, *arguments, *BOOT], text=True)


def start(*arguments):
    pipe = subprocess.PIPE
    process = stack.enter_context(subprocess.Popen([PROGRAM, *arguments], stdin=pipe, stdout=pipe))
    stack.callback(process.terminate)
    assert process.stdout.readline()


with ExitStack() as stack:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    archive = stack.enter_context(tarfile.open(ARCHIVE, "w:gz"))
    replica = ("replica", "-o", "concoord.object.counter.Counter", "-a", "127.0.0.1", "-p", "14999")
    start(*replica, "--data-dir", folder / "data", "--peer-death", "none")
    run("call", "set", "[42]")
    for name, method, arguments, _ in CALLS:
        run("call", "--class", name, method, arguments)
    start("lock", *BOOT, "held", "--", "sh", "-c", "echo; cat")
    run("snapshot", "save", folder / "backup")
    archive.add(folder / "backup", "backup")
    archive.add(folder / "data", "data")
    lines = [
        f"--class\t{name}\t{show}\t{run('call', '--class', name, show)}" for name, *_, show in CALLS
    ]
    (folder / "expected").write_text("".join(lines))
    archive.add(folder / "expected", "expected")

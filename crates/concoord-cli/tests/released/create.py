"""Write the golden files of a release: `python create.py PROGRAM VERSION.tar.gz`."""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

PROGRAM, ARCHIVE = sys.argv[1:]
BOOT = ("-b", "127.0.0.1:14999")
YEAR = 365 * 24 * 60 * 60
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


# A method of `Keyspace` and its arguments. The keys get several versions, and one gets a lease.
KEYSPACE_WRITES = [
    ("put", '["a", "compacted"]'),
    ("put", '["a", "old"]'),
    ("put", '["deleted", "gone"]'),
    ("grant", f"[{YEAR}, 7]"),
    ("put", '["leased", "held", 7]'),
    ("put", '["a", "new"]'),
    ("delete", '["deleted"]'),
    ("compact", "[3]"),
    ("configure", '["name", "value"]'),
    ("limit_history", "[1000000]"),
]
KEYSPACE_READS = [
    ("range", '{"key": "a", "end": "z"}'),
    ("range", '{"key": "a", "end": "z", "revision": 4}'),
    ("changes", '[4, "a", "z"]'),
    ("leases", "[]"),
    ("info", "[]"),
    ("lease_keys", "[7]"),
]


def run(*arguments):
    return subprocess.check_output([PROGRAM, *arguments, *BOOT], text=True)


def call(cls, *arguments):
    return run("call", "--class", cls, *arguments)


def start(*arguments, stream="stdout"):
    """Start a process that runs until the end. Return its first line."""
    pipes = dict.fromkeys(["stdin", "stdout", stream], subprocess.PIPE)
    process = stack.enter_context(subprocess.Popen([PROGRAM, *arguments], text=True, **pipes))
    stack.callback(process.terminate)
    line = getattr(process, stream).readline()
    assert line
    return line.strip()


def call_with_idempotency_key():
    token = subprocess.check_output([PROGRAM, "key", "client", "web", "--call", "*"], text=True)
    address = start("gateway", *BOOT, "--listen", "127.0.0.1:0").rpartition("//")[2]
    headers = {"Authorization": f"Bearer {token.strip()}", "Idempotency-Key": "once"}
    with closing(HTTPConnection(address)) as link:
        link.request("POST", "/v1/call/AtomicLong/add_and_get", "[5]", headers)
        assert link.getresponse().status == 200


def printed(command, *patterns):
    """Return a line for each part of the output that matches. Later releases may print more."""
    output = run(*command)
    parts = [re.findall(pattern, output) for pattern in patterns]
    assert all(parts), output
    return "".join("\t".join([*command, part]) + "\n" for found in parts for part in found)


def without_owner(member):
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return member


with ExitStack() as stack:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    os.environ["CONCOORD_KEY_FILE"] = str(folder / "key")
    files = folder / "files"
    replica = ("replica", "-o", "concoord.object.counter.Counter", "-a", "127.0.0.1", "-p", "14999")
    start(*replica, "--data-dir", folder / "data", "--peer-death", "none")
    run("quota", "--quota", "3GiB", "--memory-quota", "1GiB", "--events", "8MiB")
    run("call", "set", "[40]")
    for name, method, arguments, _ in CALLS:
        call(name, method, arguments)
    for method, arguments in KEYSPACE_WRITES:
        call("Keyspace", method, arguments)
    call_with_idempotency_key()
    start("lock", *BOOT, "held", "--", "sh", "-c", "echo; cat")
    events = ("objects", "events", "Map", "published")
    position = re.findall(r"\d+", start(*events, *BOOT, stream="stderr"))[-1]
    published = ("Map", "--name", "published")
    call(*published, "put", f'{{"key": "lasting", "value": 1, "ttl": {YEAR}}}')
    call(*published, "put", '{"key": "brief", "value": 2, "ttl": 2}')

    # A backup causes a checkpoint. The data folder has the calls after it only in its log.
    run("snapshot", "save", folder / "checkpoint")
    run("call", "add_and_get", "[2]")
    call("Keyspace", "put", '["later", "logged"]')
    call(*published, "put", '["later", 3]')
    shutil.copytree(folder / "data", files / "data")
    run("snapshot", "save", files / "backup")
    assert call(*published, "get", '["brief"]') == "2\n", "the timer has fired too early"

    reads = [
        *((name, show) for name, *_, show in CALLS),
        *(("Keyspace", *read) for read in KEYSPACE_READS),
        ("AtomicLong", "get"),
        (*published, "get", '["lasting"]'),
    ]
    lines = ["\t".join(["--class", *read, call(*read)]) for read in reads]
    (files / "expected").write_text("".join(lines))
    # The last event comes from the stored timer, so its position varies.
    both = printed(
        [*events, "--after", position, "--limit", "4"], r"(?m)^.*put.*$", r"(\S*\[.*)\n$"
    )
    (files / "printed-backup").write_text(both)
    history = ["objects", "history", "Counter", "", "--json"]
    (files / "printed-data").write_text(
        both
        + printed(history, r'"(?:position|time|method)":"[^"]*"', r'"args":\[\d+]')
        + printed(["quota", "--json"], r'"(?:quota|limit)": ?\d+')
    )
    with tarfile.open(ARCHIVE, "w:gz") as archive:
        for path in sorted(files.iterdir()):
            archive.add(path, path.name, filter=without_owner)

"""Compare `concoord gateway` with the JSON gateway of etcd, in alternating rounds.

    python scripts/bench_gateway.py --program target/release/concoord

Both have three members in memory. It needs `wrk`.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from processes import ROOT

HOSTS = [f"127.78.0.{n}" for n in (1, 2, 3)]
BOOT = ("-b", ",".join(HOSTS))
GATEWAY = f"{HOSTS[0]}:8140"
ROUNDS, SECONDS = 5, 2
KEYED = """
local n = 0
request = function() n = n + 1; wrk.headers["Idempotency-Key"] = "k" .. n; return wrk.format() end
"""
# The name, the connections, the request to ConCoord, more Lua for it, and the request to etcd.
LOADS = [
    ("write", 1, 'put ["k","v"]', "", 'put {"key":"aw==","value":"dg=="}'),
    ("write", 64, 'put ["k","v"]', "", 'put {"key":"aw==","value":"dg=="}'),
    ("write with a key", 64, 'put ["k","v"]', KEYED, 'put {"key":"aw==","value":"dg=="}'),
    ("read", 64, 'get ["k"]', "", 'range {"key":"aw=="}'),
]


def start(stack: ExitStack, *command: str | Path) -> subprocess.Popen[bytes]:
    """Start a process, which is killed at the end."""
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    stack.callback(stack.enter_context(process).kill)
    return process


def start_concoord(stack: ExitStack, program: Path) -> None:
    """Start the replicas and the gateway."""
    subprocess.run([program, "key", "show"], check=True, capture_output=True)
    replica = ("replica", "-o", "concoord.object.map.Map", *BOOT)
    processes = [start(stack, program, *replica, "-a", host) for host in HOSTS]
    for process in [*processes, start(stack, program, "gateway", *BOOT, "--listen", GATEWAY)]:
        assert process.stdout.readline()


def start_etcd(stack: ExitStack, program: Path, folder: Path) -> str:
    """Start the members, and return the URL of the leader."""
    peers = ",".join(f"{host}=http://{host}:2380" for host in HOSTS)
    for host in HOSTS:
        options = [f"--name={host}", f"--data-dir={folder / host}", f"--initial-cluster={peers}"]
        options += [
            f"--{it}-peer-urls=http://{host}:2380" for it in ("listen", "initial-advertise")
        ]
        options += [f"--{it}-client-urls=http://{host}:2379" for it in ("listen", "advertise")]
        start(stack, program, *options)
    for url in [f"http://{host}:2379" for host in HOSTS] * 100:
        time.sleep(0.1)
        try:
            with urllib.request.urlopen(f"{url}/metrics") as reply:  # noqa: S310
                if b"etcd_server_is_leader 1" in reply.read():
                    return url
        except urllib.error.URLError:
            continue
    sys.exit("etcd has no leader")


def measure(folder: Path, url: str, request: str, lua: str, connections: int) -> float:
    """Return the requests per second. All must succeed."""
    method, body = request.split()
    (folder / "lua").write_text(f"wrk.method = 'POST'; wrk.body = '{body}'\n{lua}")
    options = ["-t1", f"-c{connections}", f"-d{SECONDS}", "-s", folder / "lua"]
    output = subprocess.check_output(["wrk", *options, f"{url}/{method}"], text=True)  # noqa: S607
    assert not re.search("Non-2xx|Socket errors", output), output
    return float(re.search(r"Requests/sec: +(\S+)", output)[1])


def main(stack: ExitStack, folder: Path) -> None:
    """Print the medians."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--program", type=Path, default=ROOT / ".venv/bin/concoord")
    parser.add_argument("--etcd", type=Path, default=ROOT / "target/etcd/bin/etcd")
    options = parser.parse_args()
    os.environ["CONCOORD_KEY_FILE"] = str(folder / "keys")
    start_concoord(stack, options.program)
    etcd = f"{start_etcd(stack, options.etcd, folder)}/v3/kv"
    print("| load | connections | ConCoord | etcd | ratio |\n| --- | --- | --- | --- | --- |")
    for name, connections, ours, lua, theirs in LOADS:
        rates = []
        for number in range(ROUNDS):
            # Each client name has its own idempotency keys.
            command = [options.program, "key", "client", f"round{number}", "--call", "*"]
            token = subprocess.check_output(command, text=True).strip()
            header = f"wrk.headers.Authorization = 'Bearer {token}'"
            url = f"http://{GATEWAY}/v1/call/Map"
            rate = measure(folder, url, ours, header + lua, connections)
            rates.append((rate, measure(folder, etcd, theirs, "", connections)))
        one, other = map(median, zip(*rates, strict=True))
        print(f"| {name} | {connections} | {one:,.0f} | {other:,.0f} | {one / other:.1f} |")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir="/dev/shm") as temporary, ExitStack() as processes:
        main(processes, Path(temporary))

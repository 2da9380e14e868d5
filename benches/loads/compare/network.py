"""Three hosts with a delay between them, as network namespaces. This needs root.

The namespace of this process is their router, and has the clients, whose packets are not delayed.
It forwards the packets between the hosts through a TUN device, where `compare delay` holds them.
"""

from __future__ import annotations

import contextlib
import fcntl
import struct
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from runner.builds import output
from runner.servers import Host

if TYPE_CHECKING:
    from collections.abc import Iterator

TUN = Path("/dev/net/tun")
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x4004_54CA, 0x1, 0x1000  # <linux/if_tun.h>

# A closed port refuses a connection after one round trip.
PROBE = """
import socket, statistics, sys, time, errno
times = []
for _ in range(21):
    with socket.socket() as probe:
        probe.settimeout(2)
        start = time.perf_counter()
        assert probe.connect_ex((sys.argv[1], 1)) == errno.ECONNREFUSED
        times.append(time.perf_counter() - start)
print(statistics.median(times) * 1000)
"""


@contextlib.contextmanager
def distant_hosts(generator: Path, round_trip_ms: float) -> Iterator[list[Host]]:
    """Create the hosts. Call this only after `isolate_network` has succeeded."""
    with contextlib.ExitStack() as stack:
        device = stack.enter_context(TUN.open("r+b", buffering=0))
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"delay", IFF_TUN | IFF_NO_PI))
        _ip("link set delay up txqueuelen 10000")
        _ip("route add default dev delay table 1")
        # Delayed packets arrive from another device than the route to their source has.
        for setting, value in (
            ("ip_forward", "1"),
            ("conf/all/rp_filter", "0"),
            ("conf/delay/rp_filter", "0"),
        ):
            Path("/proc/sys/net/ipv4", setting).write_text(value)
        command = [generator, "delay", str(round_trip_ms / 2000)]
        stack.callback(stack.enter_context(subprocess.Popen(command, stdin=device)).kill)
        yield [stack.enter_context(_host(number)) for number in range(3)]


def measure_round_trip_ms(hosts: list[Host]) -> float:
    """Return the median between two idle hosts."""
    return float(output(*hosts[0].prefix, sys.executable, "-c", PROBE, hosts[1].address))


@contextlib.contextmanager
def _host(number: int) -> Iterator[Host]:
    # The namespace has no name, and lasts until the input of this process is closed.
    command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe) as holder:
        assert holder.stdout is not None
        holder.stdout.readline()
        host = Host(f"10.77.{number}.2", ("nsenter", f"--net=/proc/{holder.pid}/ns/net"))
        link, router = f"host{number}", f"10.77.{number}.1"
        _ip(f"link add {link} type veth peer name eth0 netns {holder.pid}")
        _ip(f"address add {router}/24 dev {link}")
        _ip(f"link set {link} up")
        _ip(f"rule add iif {link} table 1")
        Path(f"/proc/sys/net/ipv4/conf/{link}/rp_filter").write_text("0")
        _ip("link set lo up", host)
        _ip(f"address add {host.address}/24 dev eth0", host)
        _ip("link set eth0 up", host)
        _ip(f"route add default via {router}", host)
        try:
            yield host
        finally:
            _ip(f"rule delete iif {link} table 1")
            _ip(f"link delete {link}")


def _ip(words: str, host: Host | None = None) -> None:
    output(*(host.prefix if host else ()), "ip", *words.split())

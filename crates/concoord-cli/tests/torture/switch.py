"""A network switch in user space that can lose, delay and block frames.

    switch.py CABLE...

A cable is a network interface. Its name ends in the number of a host, and so does the hardware
address of that host. Each line on standard input is a JSON object that replaces the settings:

    {"cut": [[1, 2]], "loss": 20, "delay": [20, 80], "narrow": 3}

With these settings host 1 can't reach host 2, but host 2 reaches host 1. 20 % of all frames are
lost, and the others take 20 to 80 ms. All large frames of host 3 are lost. The switch confirms each
line once it is in effect, and ends with its input.
"""

from __future__ import annotations

import contextlib
import heapq
import json
import random
import select
import socket
import sys
import time

# From linux/if_packet.h. The socket module lacks these names.
SOL_PACKET = 263
PACKET_VNET_HDR = 15
PACKET_IGNORE_OUTGOING = 23
# The length of the header that PACKET_VNET_HDR puts before each frame. With it, frames pass without
# checksums and unsegmented.
HEADER_BYTES = 10
FRAME_BYTES_MAX = 1 << 17
ALL_PROTOCOLS = 3
LARGE_FRAME_BYTES = 1200


def plug(cable: str) -> socket.socket:
    """Open a socket that receives and sends the frames of a cable."""
    end = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    end.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    end.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
    end.bind((cable, ALL_PROTOCOLS))
    end.setblocking(False)
    return end


class Switch:
    """The open cables and the current settings."""

    def __init__(self, cables: list[str]) -> None:
        """Open the cables. All frames pass at first."""
        self.ends = {int("".join(filter(str.isdigit, cable))): plug(cable) for cable in cables}
        self.configure("{}")
        self.delayed: list[tuple[float, int, int, bytes]] = []
        self.frames = 0

    def configure(self, line: str) -> None:
        """Replace the settings by the fields of a JSON object."""
        settings = json.loads(line)
        self.cut = {tuple(pair) for pair in settings.get("cut", [])}
        self.loss = settings.get("loss", 0) / 100
        self.delay = settings.get("delay")
        self.narrow = settings.get("narrow")

    def run(self) -> None:
        """Forward frames until standard input ends."""
        waiting = select.epoll()
        numbers = {end.fileno(): number for number, end in self.ends.items()}
        for descriptor in [*numbers, sys.stdin.fileno()]:
            waiting.register(descriptor, select.EPOLLIN)
        while True:
            timeout = max(0.0, self.delayed[0][0] - time.monotonic()) if self.delayed else None
            for descriptor, _ in waiting.poll(timeout):
                if descriptor in numbers:
                    self.receive(numbers[descriptor])
                elif line := sys.stdin.readline():
                    self.configure(line)
                    sys.stdout.write("ok\n")
                    sys.stdout.flush()
                else:
                    return
            while self.delayed and self.delayed[0][0] <= time.monotonic():
                _, _, number, frame = heapq.heappop(self.delayed)
                self.send(number, frame)

    def receive(self, source: int) -> None:
        """Receive a frame of a host and forward it."""
        try:
            frame = self.ends[source].recv(FRAME_BYTES_MAX)
        except BlockingIOError:
            return
        if source == self.narrow and len(frame) > HEADER_BYTES + LARGE_FRAME_BYTES:
            return
        to_all = frame[HEADER_BYTES] & 1
        address = frame[HEADER_BYTES + 5]
        for number in self.ends if to_all else {address} & self.ends.keys():
            if number != source and (source, number) not in self.cut:
                self.forward(number, frame)

    def forward(self, number: int, frame: bytes) -> None:
        """Send a frame to that host, unless it is lost. Delay it if the settings say so."""
        if random.random() < self.loss:
            return
        if self.delay is None:
            self.send(number, frame)
        else:
            shortest, longest = self.delay
            moment = time.monotonic() + random.uniform(shortest, longest) / 1000
            self.frames += 1
            heapq.heappush(self.delayed, (moment, self.frames, number, frame))

    def send(self, number: int, frame: bytes) -> None:
        """Send a frame now. It is lost if the cable has no room."""
        with contextlib.suppress(OSError):
            self.ends[number].send(frame)


if __name__ == "__main__":
    Switch(sys.argv[1:]).run()

"""A hosted class of cluster version 1 that stores each of its answers.

Stored data of the releases has this file, so it never changes.
"""

# ruff: noqa: UP017 - Python 3.10 runs this file, too

import datetime
import os
import random
import secrets
import socket
import time
import uuid

import concoord

AT_WRITING = "NOTEPAD_AT_WRITING"
"""Only the replicas that write the data have this environment variable."""


class Notepad:
    def __init__(self):
        self.answers = []
        self.numbers = set()
        self.words = set()
        self.attachment = None

    def draw(self, label):
        drawn = random.random(), random.sample(range(100), 3), secrets.token_hex(4), uuid.uuid4()
        now = time.time_ns(), datetime.datetime.now(datetime.timezone.utc).isoformat()
        return self._answer(label, [*map(str, drawn), *now])

    def draw_later(self, label, seconds):
        return self._answer(label, concoord.call_later(seconds, "draw", f"{label}: fired"))

    def thin_out(self, label):
        """Leave few items in large sets. Sets that are loaded from a pickle have another order."""
        for number in range(200):
            self.numbers.add(number)
            self.words.add(f"word {number}")
        for number in range(200):
            if number % 23:
                self.numbers.discard(number)
                self.words.discard(f"word {number}")
        return self.list_sets(label)

    def list_sets(self, label):
        return self._answer(label, [list(self.numbers), list(self.words)])

    def take(self, label):
        return self._answer(label, [self.numbers.pop(), self.words.pop()])

    def fail_half_way(self, label):
        self.take(label)
        raise ValueError(self.draw(label))

    def try_forbidden(self, label):
        """Store the texts of ConCoord's refusals."""
        refusals = []
        for forbidden in socket.socket, lambda: time.sleep(0.001):
            try:
                forbidden()
            except Exception as error:
                refusals.append(f"{type(error).__name__}: {error}")
        return self._answer(label, refusals)

    def crash_at_writing(self, label):
        self.take(label)
        if AT_WRITING in os.environ:
            os._exit(1)

    def read_environment(self, label):
        return self._answer(label, os.environ.get(AT_WRITING))

    def attach_unpicklable(self, label):
        self.attachment = {"key": 1}.keys()
        return self.describe_attachment(label)

    def describe_attachment(self, label):
        return self._answer(label, repr(self.attachment))

    @concoord.readonly
    def read(self):
        return self.answers

    def _answer(self, label, value):
        self.answers.append(f"{label} = {value}")
        return self.answers[-1]

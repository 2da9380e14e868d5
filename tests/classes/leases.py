"""Hosted classes that issue fencing tokens, are guarded by them, and ask for their caller."""

from __future__ import annotations

import concoord
from concoord import Caller


class Lease:
    def __init__(self):
        self.token = None
        self.timers = []

    def acquire(self, seconds=10):
        if self.token is not None:
            return None
        self.token = concoord.fencing_token()
        self.timers = [
            concoord.call_later(seconds, "release"),
            concoord.call_when_lost(concoord.caller().session, "release"),
        ]
        return self.token

    def release(self):
        self.token = None
        for number in self.timers:
            concoord.cancel_later(number)

    def __concoord_guards__(self, token):
        return token == self.token

    def issue(self, count):
        return [concoord.fencing_token() for _ in range(count)]

    def issue_later(self):
        concoord.call_later(1, "_issue")

    def _issue(self):
        self.token = concoord.fencing_token()

    @concoord.atomic
    def steal_and_fail(self):
        self.release()
        raise ValueError(self.acquire())

    @concoord.readonly
    def look(self):
        return self.token

    @concoord.readonly
    def issue_in_read(self):
        return concoord.fencing_token()  # concoord: ignore

    def destroy(self):
        concoord.remove_self()


class Careless:
    def __init__(self):
        self.checks = 0

    def create(self):
        pass

    def __concoord_guards__(self, token):
        self.checks += token  # concoord: ignore
        return "yes"


class Curious:
    def create(self):
        pass

    def __concoord_guards__(self, token):
        uses = [lambda: concoord.get(Lease).look(), concoord.caller, concoord.log_time]
        uses[token]()
        return True


class Page:
    def __init__(self):
        self.lines = []

    def write(self, line):
        self.lines.append(line)

    @concoord.readonly
    def read(self):
        return self.lines

    def sign(self):
        self.lines.append(concoord.caller())
        return concoord.caller()

    @concoord.readonly
    def who(self) -> Caller:
        return concoord.caller()

    @concoord.readonly
    def is_caller(self, caller):
        return type(caller) is Caller and caller == concoord.caller()

    @concoord.atomic
    def ask(self, name):
        other = concoord.get(Page, name)
        return other.who(), other.sign(), concoord.caller()

    def sign_later(self):
        concoord.call_later(1, "_try_to_sign")
        concoord.call_when_lost(concoord.caller().session, "_try_to_sign")

    def _try_to_sign(self):
        try:
            self.sign()
        except RuntimeError as error:
            self.lines.append(str(error))

    def call_when_lost(self, method):
        return concoord.call_when_lost(concoord.caller().session, method)

"""Classes that get a password, for the tests of what the history, watches and logs show."""

from __future__ import annotations

import dataclasses
import time

import pydantic

import concoord


class Pin(pydantic.SecretStr):
    pass


class Credentials(pydantic.BaseModel):
    user: str
    password: str
    age: int = 0


class Keys(pydantic.BaseModel):
    owner: str
    key: pydantic.SecretStr


@dataclasses.dataclass
class Ring:
    keys: list[Keys]
    spare: Ring | None = None


@concoord.atomic
class Member:
    """Has no marks."""

    def __init__(self, password=None):
        self.password = password

    def keep(self, credentials: Credentials) -> Credentials:
        self.credentials = credentials
        return credentials

    def echo(self, password):
        return password

    def reject(self, password):
        try:
            int(password)
        except ValueError as error:
            raise KeyError(password) from error

    def relay(self, name, method, password):
        return getattr(concoord.get(Member, name), method)(password)

    def tell_desk(self, password):
        concoord.get(Desk, "told").echo("public")

    def reject_soon(self, password):
        concoord.call_later(0, "reject", password)

    def dawdle(self, password):
        sum(range(3_000_000))
        return password, time.time()

    @concoord.recorded
    def rename(self, name):
        return name


@concoord.recorded
@concoord.atomic
class Desk:
    def __init__(self):
        self.note = None

    def echo(self, value):
        return value

    def fail(self, value):
        raise KeyError(value)

    def forward(self, name, value):
        return concoord.get(Desk, name).echo(value)

    def log_in(self, user: str, password: pydantic.SecretStr | None) -> None:
        concoord.get(Desk, "checker").echo(password)

    def hang_up(self, ring: Ring) -> None:
        pass

    @concoord.unrecorded
    def whisper(self, value):
        return concoord.get(Desk, "told").echo(value)


@concoord.atomic
class Porter:
    """Has no marks."""

    def log_in(self, password: pydantic.SecretStr) -> None:
        concoord.get(Desk, "checker").echo(password)


@concoord.atomic
class Diary:
    by_member = concoord.Index("member", references=Member, on_remove="cascade")

    def __init__(self):
        self.member, self.lines = None, concoord.SortedDict()

    def write(self, member, text, items, pages):
        self.member = member
        for number in range(items):
            self.lines[number] = text
        for number in range(pages):
            concoord.get(Page, str(number)).write(member, text)


class Page:
    by_member = concoord.Index("member", references=Member, on_remove="cascade")

    def __init__(self):
        self.member = self.text = None

    def write(self, member, text):
        self.member, self.text = member, text

"""Classes with indexes, items and explicit creation."""

import dataclasses
import enum

import concoord


class Role(enum.Enum):
    GUEST = 1
    ADMIN = 2


@dataclasses.dataclass
class Profile:
    role: Role = Role.GUEST
    age: int | None = None


@dataclasses.dataclass
class Message:
    text: str
    seen: bool = False


@concoord.recorded
class User:
    __concoord_explicit__ = True
    by_email = concoord.Index("email", unique=True)
    by_role = concoord.Index("profile.role", "profile.age")

    def __init__(self, email: str, age: int | None = None):
        self.email, self.profile, self.changes = email, Profile(age=age), 0

    def set_email(self, email: str):
        self.email, self.changes = email, self.changes + 1
        concoord.emit(email)

    def set_email_later(self, email: str):
        concoord.call_later(1, "set_email", email)

    @concoord.readonly
    def summary(self) -> tuple[str, int]:
        return self.email, self.changes

    @concoord.internal
    @concoord.readonly
    def secret(self):
        return "secret"


class Topic:
    __concoord_needs__ = (User,)
    by_value = concoord.Index("value")

    def __init__(self):
        self.messages = concoord.SortedDict[int, Message]({0: Message("welcome")})
        self.value = None

    @concoord.atomic
    def post(self, text: str, count: int = 1):
        for _ in range(count):
            self.messages[len(self.messages)] = Message(text)
        concoord.emit(text)

    def set(self, value):
        self.value = value

    def forget(self):
        self.messages = concoord.SortedDict()

    @concoord.atomic
    def invite(self, name: str, email: str):
        return concoord.create(concoord.get(User, name), email), concoord.count(User.by_email)

    @concoord.readonly
    def latest(self, count: int = 2):
        return [dataclasses.astuple(it) for it in self.messages.values(reverse=True, limit=count)]

    @concoord.readonly
    def users(self, start: str, limit: int):
        return concoord.find(User.by_email, start=start, limit=limit, call="summary")

    @concoord.readonly
    def whole(self):
        return self.messages

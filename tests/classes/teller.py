"""Classes for the tests of atomic methods."""

import dataclasses

import concoord
from concoord.exception import BlockingReturn
from concoord.threadingobject.dlock import DLock


class Overdrawn(Exception):  # noqa: N818
    pass


@dataclasses.dataclass(frozen=True)
class Closed(Exception):  # noqa: N818
    notes: list


class Account:
    def __init__(self, balance=0):
        self.name = concoord.object_name()
        self.balance = balance
        self.notes = []
        self.tags = set()
        self.lock = DLock()
        self.waiting = []

    def deposit(self, amount):
        self.balance += amount

    @concoord.atomic
    def transfer(self, to, amount):
        concoord.get(Account, to).deposit(amount)
        self.balance -= amount
        if self.balance < 0:
            raise Overdrawn(concoord.object_name())

    def run(self, program):
        """Run instructions. `test_atomic.Model` says what they mean."""
        for kind, *arguments in program:
            getattr(self, f"_do_{kind}")(*arguments)
        return self.notes

    @concoord.atomic
    def run_atomic(self, program):
        return self.run(program)

    def _do_note(self, note):
        self.notes.append(note)
        self.tags.add(f"tag {note}")

    def _do_later(self, note):
        concoord.call_later(1, "_do_note", note)

    def _do_call(self, name, method, program):
        getattr(concoord.get(Account, name), method)(program).append("only in a copy")

    def _do_own(self, program):
        self.run_atomic(program)

    def _do_catch(self, program):
        try:
            self.run(program)
        except Overdrawn:
            self.notes.append("caught")

    def _do_fail(self):
        raise Overdrawn

    def _do_remove(self):
        concoord.remove_self()

    def _do_remove_other(self, name):
        other = concoord.get(Account, name)
        self.notes += [concoord.exists(other), concoord.remove(other), concoord.exists(other)]

    def _do_wake(self):
        concoord.wake(self.waiting.pop(), "woken")

    def _do_acquire(self, name):
        concoord.get(Account, name).acquire()

    def _do_spoil(self):
        self.notes.append(lambda: self)

    def acquire(self, _concoord_command):
        return self.lock.acquire(_concoord_command)

    def release(self):
        self.lock.release()

    @concoord.atomic
    def wait(self, _concoord_command):
        self.waiting.append(_concoord_command)
        raise BlockingReturn

    @concoord.atomic
    def descend(self, depth):
        return depth and concoord.get(Account, str(depth)).descend(depth - 1)

    @concoord.atomic
    def try_to_acquire(self, name):
        try:
            return concoord.get(Account, name).acquire()
        except RuntimeError as error:
            return str(error)

    @concoord.atomic
    def misbehave(self, how):
        other = concoord.get(Account, "other")
        other.deposit(1)
        if how == "recursion":
            self.misbehave(how)
        if how == "exception":
            try:
                concoord.get(Account, "third").complain()
            except Overdrawn as error:
                error.args[0].append("shared")
                raise
        if how == "wait":
            concoord.remove_self()
            raise BlockingReturn
        return other if how == "result" else bytes(5 << 20)

    def refuse(self):
        raise Closed(self.notes)

    @concoord.atomic
    def pass_refusal_on(self):
        concoord.get(Account, "other").refuse()

    def wake_with_notes(self):
        concoord.wake(self.waiting.pop(), self.notes)
        self._do_catch([["own", [["note", "undone"], ["fail"]]]])

    @concoord.readonly
    def complain(self):
        raise Overdrawn(self.notes)

    @concoord.readonly
    def look(self):
        return self.name, self.balance, self.notes, list(self.tags)

    @concoord.readonly
    def total(self, names):
        return sum(concoord.get(Account, name).look()[1] for name in names)

    @concoord.readonly
    def ask(self, function, name):
        return getattr(concoord, function)(concoord.get(Account, name))

    @concoord.readonly
    def get_by_name(self, class_name):
        concoord.get(class_name)

    @concoord.readonly
    def cheat(self):
        concoord.get(Account, "other").deposit(1)


class Failing:
    """Its subclasses keep `value` in the ways that pickle knows."""

    __slots__ = ()

    def survive(self):
        """Return the value after a failure, as the calling method sees it."""
        self.value.append(1)
        try:
            self._fail()
        except Overdrawn:
            return self.value, getattr(self, "extra", None)

    @concoord.atomic
    def _fail(self):
        self.value.append(2)
        self.extra = 3
        raise Overdrawn


@dataclasses.dataclass(slots=True)
class WithSlots(Failing):
    value: list = dataclasses.field(default_factory=list)
    extra: int | None = None


class WithHooks(Failing):
    def __init__(self):
        self.value, self.function = [], lambda: self

    def __concoord_snapshot__(self):
        return self.value

    def __concoord_restore__(self, value):
        self.value = value


class WithReduce(Failing):
    def __init__(self, value=()):
        self.value = list(value)

    def __reduce__(self):
        return WithReduce, (self.value,)


class WithBase(Failing, set):
    @property
    def value(self):
        return self

    append = set.add

    def clear(self):
        raise NotImplementedError

    def survive(self):
        return sorted(super().survive()[0]), getattr(self, "extra", None)


class WithCycle(Failing):
    def __init__(self):
        self.value, self.children = [], [{"parent": self}]

    def survive(self):
        result = super().survive()
        assert self.children[0]["parent"] is self
        return result

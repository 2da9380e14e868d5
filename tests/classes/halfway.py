"""Hosted classes whose methods make changes, and then fail at a point that the test chooses."""

import functools

import concoord
from concoord import exception


def counted(method):
    """Wrap an atomic method in code that changes the object, and that no failure undoes."""

    @functools.wraps(method)
    def wrapper(self, *args):
        self.marks.append("wrapper")
        return method(self, *args)

    return wrapper


class Halfway:
    by_key = concoord.Index("key", unique=True)

    def __init__(self):
        self.marks = []
        self.items = concoord.SortedDict()
        self.key = None

    def store_unsavable(self, is_function):
        self.marks.append(1)
        item = self.items[0] = []
        item.append((lambda: self) if is_function else iter(it for it in ()))

    def plain(self, plan):
        return self._follow(plan)

    @concoord.atomic
    def whole(self, plan):
        return self._follow(plan)

    @counted
    @concoord.atomic
    def wrapped(self, plan):
        return self._follow(plan)

    def _follow(self, plan):
        for action, value in plan:
            if action == "mark":
                self.marks.append(value)
            elif action == "item":
                self.items[len(self.items)] = [value]
            elif action == "key":
                self.key = value
            elif action == "raise":
                raise getattr(exception, value)("planned")
            elif action == "emit":
                concoord.emit(bytes(value))
            elif action == "return":
                return object() if value == "unsendable" else bytes(value)
            elif action == "other":
                concoord.get(Halfway, concoord.object_name() + "+").plain(value)
            else:
                getattr(self, action)(value)
        return None

    @concoord.readonly
    def state(self):
        return self.marks, dict(self.items), self.key

    def __concoord_removing__(self):
        self.marks.append("hook")
        raise exception.RefusedError("it stays")


class Brittle:
    def touch(self):
        pass

    def __concoord_removing__(self):
        raise KeyError("children")

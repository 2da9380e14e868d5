"""Hosted classes, and steps that do the same to a plain object and to any kind of proxy."""

import collections
import dataclasses
import operator

import attrs
import pydantic

import concoord


@dataclasses.dataclass
class Data:
    value: object


@attrs.define
class Defined:
    value: object


class Model(pydantic.BaseModel):
    value: object


class Holder:
    def __init__(self):
        self.value = None

    def put(self, value):
        self.value = value
        return self

    @concoord.readonly
    def state(self):
        return self.value


class Mapping(dict):
    @concoord.readonly
    def state(self):
        return list(self.items())


class UserMapping(collections.UserDict):
    @concoord.readonly
    def state(self):
        return list(self.items())


class Sequence(list):
    @concoord.readonly
    def state(self):
        return list(self)


class Queue(collections.deque):
    @concoord.readonly
    def state(self):
        return list(self)


class Group(set):
    @concoord.readonly
    def state(self):
        return set(self)


SUBJECTS = {it.__name__: it for it in (Holder, Mapping, UserMapping, Sequence, Queue, Group)}


class Stepper:
    @concoord.atomic
    def run(self, subject, name, path, action, arguments):
        """Take a step through `concoord.get`. No undo hides the effects of a step that raises."""
        return outcome(concoord.get(SUBJECTS[subject], name), path, action, arguments)


def outcome(subject, path, action, arguments):
    """Follow a path from the subject, and act there. Return `returned` or `raised`, and details."""
    try:
        value = subject
        for way, key in path:
            value = WAYS[way](value, key)
        if action in ACTIONS:
            return "returned", ACTIONS[action](value, *arguments)
        result = getattr(value, action)(*arguments)
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        return "raised", (type(error).__name__, str(error))
    return "returned", "itself" if result is value else result


def add_to_item(value, key, more):
    value[key] += more


def add_to_attribute(value, more):
    value.value += more


def add_to_variable(value, more):
    value += more


WAYS = {
    "attribute": getattr,
    "[]": operator.getitem,
    "get": lambda it, key: it.get(key),
    "setdefault": lambda it, key: it.setdefault(key, None),
    "values": lambda it, key: list(it.values())[list(it).index(key)],
    "items": lambda it, key: dict(it.items())[key],
    "loop": lambda it, index: list(it)[index],
    "reversed": lambda it, index: list(reversed(it))[-1 - index],
    "slice": lambda it, index: it[index:][0],
}

READS = {
    "bool": bool,
    "len": len,
    "in": operator.contains,
    "read item": operator.getitem,
    "read attribute": lambda it: it.value,
}

ACTIONS = READS | {
    "set item": operator.setitem,
    "delete item": operator.delitem,
    "set attribute": lambda it, value: setattr(it, "value", value),
    "delete attribute": lambda it: delattr(it, "value"),
    "add to item": add_to_item,
    "add to attribute": add_to_attribute,
    "add to variable": add_to_variable,
}

"""The rules `shared`, `default` and `copy`: changes of values that belong to no object.

Such a value belongs to a module, a class or a function. No record contains it, so each restart
undoes its changes, and all objects see them until then.
"""

from __future__ import annotations

import abc
import ast
import collections.abc
import enum
import inspect
import itertools
import types
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Generic, NamedTuple

from concoord._host.check.caches import FUNCTION_CACHES
from concoord._host.check.calls import CONSTRUCTORS, methods_of
from concoord._host.check.changes import (
    CONTAINER_DISPLAYS,
    MUTABLE_CONTAINERS,
    STORING_METHODS,
    changed_path,
    path_of,
)
from concoord._host.check.program import (
    FUNCTIONS,
    assigned_value,
    attribute_of_self,
    body_of,
    default_of,
    is_local,
    matches,
    value_of,
)
from concoord._values.kinds import fields_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.check.calls import Calls
    from concoord._host.check.changes import Changes, Path
    from concoord._host.check.program import Fault, Program

MUTABLE = r"list | dict | set | bytearray | (collections|itertools)\.\w+"
SHALLOW_COPIES = r"dict | list | copy\.copy | collections\.(OrderedDict|deque)"
_CONTAINERS = *MUTABLE_CONTAINERS, collections.abc.Iterator, types.SimpleNamespace
_ANY_ITEM = "[]"
_EMPTY_BASES = object, abc.ABC, Generic
_DYNAMIC_ACCESS = r"setattr | vars | __dict__ | __setattr__"


class _Place(NamedTuple):
    """A place inside an instance at which a node changes or stores a value."""

    node: ast.AST
    steps: tuple[str, ...]
    """The attributes and keys that lead there from `self`."""
    value: ast.expr | None = None
    """What the node stores."""


class Shared:
    """Applies the rules to the code that runs during calls."""

    def __init__(self, calls: Calls, changes: Changes) -> None:
        """Collect what each class changes and stores in its instances."""
        self._calls = calls
        self._program = program = calls.program
        self._changes = [(node, path) for node in calls.nodes for path in changes.made_by(node)]
        self._changed: dict[ast.AST, list[_Place]] = defaultdict(list)
        self._stored: dict[ast.AST, list[_Place]] = defaultdict(list)
        for node, path in self._changes:
            for cls in program.classes_at(node)[:1] if _starts_in_self(path) else ():
                self._changed[cls].append(_Place(node, _steps(path)))
        for place in filter(None, map(self._store_by, calls.nodes)):
            for cls in program.classes_at(place.node)[:1]:
                self._stored[cls].append(place)

    def faults(self) -> Iterator[tuple[ast.AST, Fault]]:
        """Yield the nodes that change a shared value, or that store one which is changed later."""
        for node in self._calls.nodes:
            if name := self._outer_variable(node):
                yield node, ("shared", f"{name} changes, but belongs to the class or module")
        for node, path in self._changes:
            if self._is_shared(node, path):
                changed = ast.unparse((changed_path(self._program, node) or path)[-1])
                yield node, ("shared", f"{changed} changes, but belongs to the class or module")
            elif fault := self._default_fault(path[0]):
                yield node, fault
        for cls, places in self._stored.items():
            for place in places:
                yield from ((place.node, it) for it in self._faults_of_store(cls, place))

    def _outer_variable(self, node: ast.AST) -> str | None:
        """Return the global or nonlocal variable that a node assigns, if it outlives the call."""
        program = self._program
        if not isinstance(node, ast.Name) or isinstance(node.ctx, ast.Load):
            return None
        if program.resolve(node):
            # A logger that is created on demand is not state.
            used = map(program.resolve, ast.walk(program.parent[node]))
            return None if "logging.getLogger" in used else node.id
        inner, *outer = program.enclosing(node, FUNCTIONS)
        if outer and any(node.id in it.names for it in body_of(inner) if type(it) is ast.Nonlocal):
            bindings = program.members(outer, node.id)
            return node.id if bindings and not any(map(self._is_in_call, bindings)) else None
        return None

    def _is_in_call(self, binding: ast.AST) -> bool:
        """Return whether a local variable is created during a call, and not at the import."""
        functions = self._program.enclosing(binding, FUNCTIONS)
        return any(it in self._calls.functions for it in functions)

    def _is_shared(self, node: ast.AST, path: Path) -> bool:
        program, calls, root = self._program, self._calls, path[0]
        if any(calls.named_classes(it) for it in path if not program.resolve(it)):
            return True
        if any(map(self._is_attribute_of_helper_class, path, path[1:])):
            return True
        if _starts_in_self(path):
            return self._is_class_attribute(node, path[1])
        if isinstance(root, ast.Call):
            marks = (mark for it in calls.callees(root.func) for mark in program.marks(it))
            return program.resolve(root.func) == "globals" or any(
                matches(FUNCTION_CACHES, it) for it in marks
            )
        if named := [it for it in path if program.resolve(it)]:
            value = program.imported_value(named[-1])
            if type(value) is types.ModuleType:
                return named == path and is_local(value.__name__) and type(node) is not ast.Call
            is_definition = issubclass(type(value), (type, types.FunctionType))
            return any(map(program.origins, named)) and (is_definition or _holds_state(value))
        bindings = program.bindings(root) if isinstance(root, ast.Name) else []
        return bool(bindings) and not self._is_in_call(bindings[0])

    def _is_class_attribute(self, node: ast.AST, attribute: ast.AST) -> bool:
        """Return whether `self.name` finds a changeable value of the class at a node."""
        name = attribute_of_self(attribute)
        if name is None or not _holds_state(self._calls.class_attribute(attribute, name)):
            return False
        return not self._may_have_own(node, name)

    def _is_attribute_of_helper_class(self, owner: ast.expr, part: ast.expr) -> bool:
        """Return whether `self.cart.items` finds a changeable value of the class of `self.cart`."""
        program, calls = self._program, self._calls
        creator = owner.func if isinstance(owner, ast.Call) else calls.creator_of(owner)
        if creator is None or not isinstance(part, ast.Attribute):
            return False
        classes = calls.named_classes(creator)
        cls = program.defined_by(classes[0]) if classes else None
        if cls is None or not _holds_state(inspect.getattr_static(cls, part.attr, None)):
            return False
        # A metaclass, a decorator or a library's base class may give each instance its own value.
        is_plain = (
            type(cls) in (type, abc.ABCMeta)
            and all(is_local(it.__module__) for it in cls.__mro__ if it not in _EMPTY_BASES)
            and all(program.marks(it) <= {"dataclasses.dataclass"} for it in classes)
            and part.attr not in (fields_of(cls) or ())
        )
        return is_plain and not self._may_be_set(part.attr, classes)

    def _may_be_set(self, name: str, classes: list[ast.ClassDef]) -> bool:
        """Return whether any code may give an attribute to an instance of a helper class."""
        program = self._program
        used = itertools.chain(self._calls.nodes, *map(ast.walk, classes))
        if any(matches(_DYNAMIC_ACCESS, _last_name(it)) for it in used):
            return True
        stores = [
            node
            for node, parent in program.parent.items()
            if isinstance(node, ast.Attribute) and node.attr == name
            if isinstance(node.ctx, ast.Store) and not isinstance(parent, ast.AugAssign)
        ]
        is_related = any(it in program.classes for it in classes)
        return any(
            is_related or not attribute_of_self(it) or program.classes_at(it) != program.classes
            for it in stores
        )

    def _may_have_own(self, node: ast.AST, name: str) -> bool:
        """Return whether an instance may have got its own attribute before a node runs."""
        program = self._program
        classes = program.classes_at(node)
        cls = program.defined_by(classes[0])
        if cls is not None and classes is not program.classes:
            below: list[type] = type.__subclasses__(cls)
            classes = [*classes, *(it for each in below for it in program.definitions(each))]
        functions: list[ast.AST] = [it for it in methods_of(classes) if it.name in CONSTRUCTORS]
        inner, *outer = program.enclosing(node, FUNCTIONS)
        functions += outer
        earlier = (it for it in body_of(inner) if self._may_prepare(it, node, name))
        # The list of functions grows during the loop.
        for each in itertools.chain(earlier, (it for body in functions for it in body_of(body))):
            if self._assigns(each, name) or matches(r"setattr|vars|__dict__", _last_name(each)):
                return True
            called = program.members(classes, attribute_of_self(each) or "")
            functions += [it for it in called if it not in functions]
        others = (it for it in self._calls.nodes if attribute_of_self(it) is None)
        return any(self._assigns(it, name) and self._may_be_of(it, classes[0]) for it in others)

    def _may_prepare(self, node: ast.AST, change: ast.AST, name: str) -> bool:
        """Return whether a node of the same function may run before the first change of a value."""
        if _position(node) >= _position(change):
            return False
        # What runs only if `len(self.items) > 100` follows earlier changes.
        tests = (it.test for it in self._program.enclosing(node, ast.If))
        return not any(ast.unparse(it).startswith(f"len(self.{name}) >") for it in tests)

    def _assigns(self, node: ast.AST, name: str) -> bool:
        is_named = isinstance(node, ast.Attribute) and node.attr == name
        return is_named and assigned_value(self._program, node) is not None

    def _may_be_of(self, node: ast.AST, cls: ast.ClassDef) -> bool:
        """Return whether a node may be the attribute of an instance of a class."""
        if not isinstance(node, ast.Attribute) or self._calls.named_classes(node.value):
            return False
        return cls in (self._calls.classes_of(node.value) or [cls])

    def _default_fault(self, value: ast.AST) -> Fault | None:
        """Return the fault of a change of a parameter, if all calls share its default."""
        default = default_of(self._program, value)
        # A function that is defined during a call gets new defaults each time.
        if default is None or default in self._calls.nodes or not self._is_changeable(default):
            return None
        return "default", f"calls share the default of {ast.unparse(value)}, and it is not stored"

    def _is_changeable(self, value: ast.expr) -> bool:
        if isinstance(value, ast.Call):
            is_container = matches(MUTABLE, self._program.resolve(value.func))
            return is_container or bool(self._calls.named_classes(value.func))
        is_global = _holds_state(self._program.imported_value(value))
        return is_global or isinstance(value, CONTAINER_DISPLAYS)

    def _store_by(self, node: ast.AST) -> _Place | None:
        path = changed_path(self._program, node)
        if not _starts_in_self(path):
            return None
        match node:
            case ast.Call(ast.Attribute(attr=name), [*_, value]) if matches(STORING_METHODS, name):
                return _Place(node, (*_steps(path), _ANY_ITEM), value)
            case _ if assigned := assigned_value(self._program, node):
                return _Place(node, _steps(path), assigned)
        return None

    def _faults_of_store(self, cls: ast.AST, store: _Place) -> Iterator[Fault]:
        """Report a stored value that is shared, or is a shallow copy of one, if it is changed."""
        inside = self._changes_inside(cls, store)
        target = f"self{store.steps[0]}"
        for value in self._alternatives(store.value) if inside else ():
            if fault := self._default_fault(value):
                yield fault
            elif any(map(_holds_state, self._shared_values(value))):
                problem = f"the class changes {target}, but all objects share {ast.unparse(value)}"
                yield "copy", problem
            for source in _copied_by(self._program, value):
                steps = {it[0] for it in inside if it} - _overridden(value)
                copied = self._shared_values(source)
                parts = (part for it in copied for step in steps for part in _parts(it, step))
                if any(map(_holds_state, parts)):
                    problem = (
                        f"the class changes values inside {target}, but that is only a shallow "
                        f"copy of {ast.unparse(source)}, so all objects share these values"
                    )
                    yield "copy", problem

    def _changes_inside(self, cls: ast.AST, store: _Place) -> list[tuple[str, ...]]:
        """Return the steps from a stored value to the parts that the class changes in place."""
        found = []
        others = [it for it in self._stored[cls] if it is not store]
        for change in self._changed[cls]:
            replacing = (it for it in others if _begins_with(change.steps, it.steps))
            if _begins_with(change.steps, store.steps) and not any(
                self._replaces(it, store, change) for it in replacing
            ):
                found.append(change.steps[len(store.steps) :])
        return found

    def _replaces(self, other: _Place, store: _Place, change: _Place) -> bool:
        """Return whether a change may meet the value of another store, such as a private copy."""
        changing, storing, replacing = (
            self._program.enclosing(it.node, FUNCTIONS) for it in (change, store, other)
        )
        used = map(attribute_of_self, ast.walk(other.value or other.node))
        return replacing in (changing, storing) or store.steps[0][1:] in used

    def _alternatives(self, value: ast.AST | None) -> list[ast.AST]:
        match value and value_of(self._program, value):
            case ast.BoolOp(values=values):
                return [it for each in values for it in self._alternatives(each)]
            case ast.IfExp(_, first, second):
                return [*self._alternatives(first), *self._alternatives(second)]
            case ast.expr() as found:
                return [found]
        return []

    def _shared_values(self, expression: ast.AST) -> list[Any]:
        """Return the values of a module or a class that an expression may stand for."""
        program = self._program
        path = path_of(program, expression) if isinstance(expression, ast.expr) else []
        named = [it for it in path if program.resolve(it)]
        if any(map(program.origins, named)):
            values, rest = [program.imported_value(named[-1])], path[len(named) :]
        elif _starts_in_self(path) and self._is_class_attribute(expression, path[1]):
            values, rest = [self._calls.class_attribute(path[1], _last_name(path[1]))], path[2:]
        else:
            return []
        for step in map(_step, rest):
            values = [part for it in values for part in _parts(it, step)]
        return values


def _holds_state(value: object) -> bool:
    """Return whether a value is a container, or an instance of one of the user's classes.

    The other objects of libraries, such as loggers and metrics, are no state of the application.
    """
    cls = type(value)
    if any("__get__" in vars(it) for it in cls.__mro__) or issubclass(cls, (type, enum.Enum)):
        return False
    is_array = (cls.__module__, cls.__name__) == ("numpy", "ndarray")
    return issubclass(cls, _CONTAINERS) or is_array or is_local(cls.__module__)


def _parts(value: Any, step: str) -> list[Any]:
    """Return the values that an attribute or a key may select."""
    if step.startswith("."):
        return [inspect.getattr_static(value, step[1:], None)]
    if issubclass(type(value), dict):
        is_any = step == _ANY_ITEM
        items = dict.items(value)
        return [
            it for key, it in items if is_any or (type(key) in (str, int) and step == f"[{key!r}]")
        ]
    return list(value) if type(value) in (list, tuple) else []


def _copied_by(program: Program, value: ast.AST) -> list[ast.expr]:
    """If an expression makes a shallow copy, as `dict(x)` does, return the copied containers."""
    match value:
        case ast.Call(ast.Attribute(source, "copy"), []):
            return [source]
        case ast.Call(function, [source], []) if matches(SHALLOW_COPIES, program.resolve(function)):
            return [source]
        case ast.Dict(keys, values) if not any(keys):
            return values
        case ast.BinOp(left, ast.BitOr() | ast.Add(), right):
            return [left, right]
        case ast.Subscript(source, ast.Slice()):
            return [source]
    return []


def _overridden(value: ast.AST) -> set[str]:
    """Return the steps to the items that a copy such as `DEFAULTS | {"tags": []}` replaces."""
    match value:
        case ast.BinOp(_, ast.BitOr(), ast.Dict(keys)):
            return {f"[{it.value!r}]" for it in keys if isinstance(it, ast.Constant)}
    return set()


def _position(node: ast.AST) -> tuple[int, int]:
    return getattr(node, "lineno", 0), getattr(node, "col_offset", 0)


def _starts_in_self(path: Path) -> bool:
    return len(path) > 1 and attribute_of_self(path[1]) is not None


def _steps(path: Path) -> tuple[str, ...]:
    return tuple(map(_step, path[1:]))


def _step(part: ast.expr) -> str:
    match part:
        case ast.Attribute(attr=name):
            return f".{name}"
        case ast.Subscript(slice=ast.Constant(key)) | ast.Call(args=[ast.Constant(key), *_]):
            return f"[{key!r}]"
    return _ANY_ITEM


def _begins_with(steps: tuple[str, ...], start: tuple[str, ...]) -> bool:
    return steps[: len(start)] == start


def _last_name(node: ast.AST) -> str:
    return getattr(node, "attr", None) or getattr(node, "id", "")

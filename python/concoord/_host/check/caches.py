"""The rule `cached`: caches that outlive the state or the code from which they were computed.

A `cached_property` is stored with its instance, so it survives the release that corrects its
formula. A cache on a function belongs to the worker, and notices no change of an object.
"""

from __future__ import annotations

import ast
import inspect
from typing import TYPE_CHECKING

from concoord._host.check.calls import UNBOUND, methods_of
from concoord._host.check.changes import STORING_METHODS, changed_path
from concoord._host.check.program import assigned_value, body_of, matches, value_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.check.calls import Calls
    from concoord._host.check.program import Fault, Program

PROPERTY_CACHES = r"(.*\.)?cached_property"
FUNCTION_CACHES = r"functools\.(lru_)?cache | cachetools\.(cached | func\.\w+)"
VARYING = r"""(random|secrets)\.\w+ | uuid\.uuid[14678] | os\.urandom | concoord\.log_time
    | time\.(time|monotonic|perf_counter)(_ns)? | datetime\.date(time)?\.(now|utcnow|today)"""
READING_CALLS = r"concoord\.(get | find | count | one | distinct | exists | caller | object_name)"


def stored_classes(calls: Calls) -> list[ast.ClassDef]:
    """Return the hosted class, its bases, and the classes whose instances it is seen to store."""
    found = list(calls.program.classes)
    # The list grows during the loop.
    for cls in found:
        for node in ast.walk(cls) if calls.program.is_own(cls) else ():
            found += [it for it in dict.fromkeys(_stored_by(calls, cls, node)) if it not in found]
    return found


def faults(calls: Calls, stored: list[ast.ClassDef]) -> Iterator[tuple[ast.AST, Fault]]:
    """Yield the decorators whose caches can become stale."""
    program = calls.program
    methods = [it for it in methods_of(stored) if program.is_own(it)]
    for name, cache in _wrappers(program, stored):
        if matches(PROPERTY_CACHES, _name_of(program, cache)):
            problem = f"the cached {name} is stored, and outlives changes of the object and code"
            yield cache, ("cached", problem)
    for function in dict.fromkeys([*methods, *calls.functions]):
        for cache in getattr(function, "decorator_list", ()):
            is_cache = matches(FUNCTION_CACHES, _name_of(program, cache))
            if is_cache and (source := _source(calls, function, stored)):
                name = getattr(function, "name", "")
                yield cache, ("cached", f"the cache of {name} misses changes of {source}")


def _wrappers(program: Program, classes: list[ast.ClassDef]) -> Iterator[tuple[str, ast.expr]]:
    """Yield the members of some classes by name, with the decorators or calls that make them."""
    for member in (it for cls in classes if program.is_own(cls) for it in cls.body):
        match member:
            case ast.FunctionDef(name, decorator_list=decorators):
                yield from ((name, it) for it in decorators)
            case ast.Assign([ast.Name(name)], ast.Call() as call):
                yield name, call


def _name_of(program: Program, wrapper: ast.expr) -> str:
    return program.resolve(wrapper.func if isinstance(wrapper, ast.Call) else wrapper)


def _source(calls: Calls, function: ast.AST, stored: list[ast.ClassDef]) -> str | None:
    """Name something besides the values of its arguments on which a cached function depends."""
    program = calls.program
    owner = program.parent[function]
    is_method = not program.marks(function) & UNBOUND
    if is_method and isinstance(owner, ast.ClassDef) and owner in stored:
        # The cache finds a frozen dataclass or a named tuple by its value, which can't change.
        cls: object = program.defined_by(owner)
        is_by_identity = inspect.getattr_static(cls, "__hash__") is object.__hash__
        uses_self = any(isinstance(it, ast.Name) and it.id == "self" for it in body_of(function))
        if uses_self and (owner in program.classes or is_by_identity):
            return "the object"
    for call in (it for it in body_of(function) if isinstance(it, ast.Call)):
        name = program.resolve(call.func)
        # With a seed, `random.Random` gives the same numbers each time.
        if matches(f"{READING_CALLS} | {VARYING}", name) and name != "random.Random":
            return f"{name}()"
    return None


def _stored_by(calls: Calls, cls: ast.ClassDef, node: ast.AST) -> Iterator[ast.ClassDef]:
    """Yield the classes of the instances that a node of a class declares or stores in `self`."""
    program = calls.program
    if isinstance(node, ast.AnnAssign) and (node in cls.body or _is_in_self(calls, node.target)):
        yield from _annotated(calls, node.annotation)
    if not _is_in_self(calls, node):
        return
    match node:
        case ast.Call(ast.Attribute(attr=name), [*_, value]) if matches(STORING_METHODS, name):
            yield from _created(calls, value)
        case _ if assigned := assigned_value(program, node):
            yield from _created(calls, assigned)


def _is_in_self(calls: Calls, node: ast.AST) -> bool:
    return [ast.unparse(it) for it in changed_path(calls.program, node)[:1]] == ["self"]


def _created(calls: Calls, value: ast.AST) -> Iterator[ast.ClassDef]:
    parts: list[ast.expr] = []
    match found := value_of(calls.program, value):
        case ast.Call(function):
            yield from calls.named_classes(function)
        case ast.Name():
            for binding in calls.program.bindings(found):
                if isinstance(binding, ast.arg) and binding.annotation:
                    yield from _annotated(calls, binding.annotation)
        case ast.List(items) | ast.Tuple(items) | ast.Set(items) | ast.Dict(values=items):
            parts = items
        case ast.ListComp(item) | ast.SetComp(item) | ast.DictComp(value=item):
            parts = [item]
    for part in parts:
        yield from _created(calls, part)


def _annotated(calls: Calls, annotation: ast.expr) -> Iterator[ast.ClassDef]:
    if not matches(r".*\b(ClassVar|Type|type|Callable)\[.*", ast.unparse(annotation)):
        for part in ast.walk(annotation):
            yield from calls.named_classes(part)

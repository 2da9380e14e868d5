"""The rule `cached`: caches that outlive the state or the code from which they were computed.

A `cached_property` is stored with its instance, so it survives the release that corrects its
formula. A cache on a function belongs to the worker, and notices no change of an object.
"""

from __future__ import annotations

import ast
import enum
import inspect
import re
from typing import TYPE_CHECKING

from concoord._host.check.calls import UNBOUND, methods_of
from concoord._host.check.changes import STORING_METHODS, changed_path
from concoord._host.check.program import FUNCTIONS, assigned_value, body_of, matches, value_of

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
        if matches(PROPERTY_CACHES, _name_of(program, cache)) and _is_saved(program, cache, name):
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


def _is_saved(program: Program, member: ast.AST, name: str) -> bool:
    """Return whether the pickle of an instance has the attribute that a class member sets."""
    classes = program.classes_at(member)
    if isinstance(program.defined_by(classes[0]), enum.EnumType):
        return False
    for hook in filter(program.is_own, program.members(classes, "__getstate__")[:1]):
        takes_all = re.search(r"__dict__|\b(vars|super)\(", ast.unparse(hook))
        return takes_all is not None and repr(name) not in ast.unparse(program.parent[hook])
    return True


def _name_of(program: Program, wrapper: ast.expr) -> str:
    return program.resolve(wrapper.func if isinstance(wrapper, ast.Call) else wrapper)


def _source(calls: Calls, function: ast.AST, stored: list[ast.ClassDef]) -> str | None:
    """Name something besides the values of its arguments on which a cached function depends."""
    program = calls.program
    for use in _uses_of_self(calls, function):
        for owner in (it for it in program.enclosing(use, ast.ClassDef)[:1] if it in stored):
            # The cache finds a frozen dataclass or a named tuple by its value, which can't change.
            cls: object = program.defined_by(owner)
            is_by_identity = inspect.getattr_static(cls, "__hash__") is object.__hash__
            if owner in program.classes or is_by_identity:
                return "the object"
    functions = [function]
    # The list grows during the loop.
    for call in (it for each in functions for it in body_of(each) if isinstance(it, ast.Call)):
        name = program.resolve(call.func)
        # With a seed, `random.Random` gives the same numbers each time.
        if matches(f"{READING_CALLS} | {VARYING}", name) and name != "random.Random":
            return f"{name}()"
        # A function whose result is dropped, such as one that logs, adds nothing to the value.
        if not isinstance(program.parent[call], ast.Expr):
            functions += [it for it in calls.callees(call.func) if it not in functions]
    return None


def _uses_of_self(calls: Calls, function: ast.AST) -> list[ast.AST]:
    """Return each `self` that a method uses, or that a caller passes to a function."""
    nodes: list[ast.AST] = []
    is_member = isinstance(calls.program.parent[function], ast.ClassDef)
    if is_member and not calls.program.marks(function) & UNBOUND:
        nodes += body_of(function)
    for call in calls.nodes:
        if isinstance(call, ast.Call) and function in calls.callees(call.func):
            nodes += *call.args, *(it.value for it in call.keywords)
    return [it for it in nodes if isinstance(it, ast.Name) and it.id == "self"]


def _stored_by(calls: Calls, cls: ast.ClassDef, node: ast.AST) -> Iterator[ast.ClassDef]:
    """Yield the classes of the instances that a node of a class declares or stores in `self`."""
    program = calls.program
    if isinstance(node, ast.AnnAssign) and (node in cls.body or _is_in_self(calls, node.target)):
        yield from _annotated(calls, node.annotation)
    if not _is_in_self(calls, node):
        return
    match node:
        case ast.Call(ast.Attribute(attr=name), [*_, value]) if matches(STORING_METHODS, name):
            yield from _created(calls, value, set())
        case _ if assigned := assigned_value(program, node):
            yield from _created(calls, assigned, set())


def _is_in_self(calls: Calls, node: ast.AST) -> bool:
    return [ast.unparse(it) for it in changed_path(calls.program, node)[:1]] == ["self"]


def _created(calls: Calls, value: ast.AST, seen: set[ast.AST]) -> Iterator[ast.ClassDef]:
    """Yield the classes of the instances in a value, also if a function creates them."""
    if value in seen:
        return
    seen.add(value)
    parts: list[ast.expr] = []
    match found := value_of(calls.program, value):
        case ast.Call(function):
            yield from calls.named_classes(function)
            for callee in calls.callees(function):
                returns = (it for it in body_of(callee) if isinstance(it, ast.Return))
                own = (it for it in returns if calls.program.enclosing(it, FUNCTIONS)[0] is callee)
                parts += [it.value for it in own if it.value]
        case ast.Name():
            for binding in calls.program.bindings(found):
                if isinstance(binding, ast.arg) and binding.annotation:
                    yield from _annotated(calls, binding.annotation)
        case ast.List(items) | ast.Tuple(items) | ast.Set(items) | ast.Dict(values=items):
            parts = items
        case ast.ListComp(item) | ast.SetComp(item) | ast.DictComp(value=item):
            parts = [item]
    for part in parts:
        yield from _created(calls, part, seen)


def _annotated(calls: Calls, annotation: ast.expr) -> Iterator[ast.ClassDef]:
    if not matches(r".*\b(ClassVar|Type|type|Callable)\[.*", ast.unparse(annotation)):
        for part in ast.walk(annotation):
            yield from calls.named_classes(part)

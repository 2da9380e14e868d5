"""Reads the signatures and docstrings of the public Python names, for the API reference.

Docstrings come from the source, because attributes and stubs have none at run time. So do the
signatures of stubs. Nothing here depends on the version of Python.
"""

from __future__ import annotations

import ast
import dataclasses
import functools
import inspect
import itertools
import sys
from pathlib import Path

import concoord

PACKAGE = Path(concoord.__file__).parent
BUILT_IN_STUB = PACKAGE / "object/__init__.pyi"

PUBLIC_MEMBERS = {"Batch": (), "Task": ("handle", "start", "start_with"), "Transaction": ()}
"""The other members of these classes are only for the package, although they have no underscore."""

NOT_CONSTRUCTED = {
    *("AsyncEvents", "AsyncJob", "AwaitedProxy", "Batch", "Events", "Handle", "History", "Job"),
    *("ObjectNames", "Record", "Replica", "Rows", "Run", "Task", "Transaction", "Watch"),
}
"""Programs get the instances of these classes from ConCoord, so the constructor is left out."""

AWAITED_IN_ASYNCIO = {"Changed", "Data", "DataOrNone", "Nothing"}
"""The type variables for results that are coroutines in the classes for asyncio."""

OPERATORS = {"__getitem__", "__setitem__", "__delitem__", "__contains__", "__len__", "__iter__"}
Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclasses.dataclass
class Entry:
    """A function, a class, a method or a property."""

    title: str
    doc: str
    signature: str = ""
    bases: list[str] = dataclasses.field(default_factory=list)
    attributes: dict[str, str] = dataclasses.field(default_factory=dict)
    members: list[Entry] = dataclasses.field(default_factory=list)
    is_shared: bool = False
    """Whether a member of a class for asyncio is inherited from a base of its blocking twin."""


def entry(title: str, value: object, titles: dict[type, str]) -> Entry:
    """Describe a public name. `titles` has each class with its own entry."""
    if value is concoord.Duration:
        return Entry(title, attributes_of(tree(PACKAGE / "_base/duration.py"))["Duration"])
    node = definition(value)
    if isinstance(value, type):
        return class_entry(title, value, titles)
    parameters = stub_parameters(node) if inspect.isbuiltin(value) else parameters_of(value)
    return Entry(title, ast.get_docstring(node), f"{title}({parameters})")


def class_entry(title: str, cls: type, titles: dict[type, str]) -> Entry:
    """Describe a class. It includes the members of those base classes that have no entry."""
    found = Entry(title, ast.get_docstring(definition(cls)))
    documented = [base for base in cls.__mro__[1:] if base in titles]
    ancestors = {it for base in documented for it in base.__mro__[1:]}
    found.bases = [titles[base] for base in documented if base not in ancestors]
    if issubclass(cls, BaseException):
        found.bases = [base.__name__ for base in cls.__bases__]
    methods = {}
    for base in cls.__mro__:
        if base.__module__.startswith("concoord") and base not in {*documented, *ancestors}:
            node = definition(base)
            found.attributes |= attributes_of(node)
            methods |= {name: it for name, it in methods_of(node).items() if name not in methods}
    if "__init__" in methods and cls.__name__ not in NOT_CONSTRUCTED:
        found.signature = f"{title}({parameters_of(cls.__init__)})"
        if not issubclass(cls, BaseException):
            found.doc += "\n\nConstructor: " + ast.get_docstring(methods["__init__"])
    public = PUBLIC_MEMBERS.get(cls.__name__, {*methods, *found.attributes})
    found.attributes = {name: it for name, it in found.attributes.items() if name in public}
    for name, node in methods.items():
        if name in public and not name.startswith("_"):
            found.members.append(member(title, node, getattr(cls, name)))
            if twin_of(title) and name not in vars(cls):
                mark_as_shared(found.members[-1], node)
    return found


def member(owner: str, node: Function, value: object) -> Entry:
    found = Entry(f"{owner}.{node.name}", ast.get_docstring(node))
    if callable(value):
        start = "await " if inspect.iscoroutinefunction(value) else ""
        found.signature = f"{start}{found.title}({parameters_of(value)})"
    return found


def mark_as_shared(found: Entry, node: Function) -> None:
    found.is_shared = True
    if found.signature and ast.unparse(node.returns) in AWAITED_IN_ASYNCIO:
        found.signature = f"await {found.signature}"


def twin_of(title: str) -> str | None:
    """Return the title that the blocking twin of a name for asyncio would have."""
    twin = title.removeprefix("aio.").removeprefix("Async")
    return None if twin == title else twin


def fold_twins(found: Entry, twin: Entry) -> None:
    """List the members of a class for asyncio in one line, unless they differ from their twins.

    A docstring with a second paragraph says how its member differs, so that member keeps its entry.
    """
    twins = {name_of(it) for it in twin.members} | {*twin.attributes}
    folded = [
        it
        for it in found.members
        if name_of(it) in twins and (it.is_shared or "\n\n" not in it.doc)
    ]
    names = [name for name in found.attributes if name in twins]
    names += [f"await {name_of(it)}" if is_awaited(it) else name_of(it) for it in folded]
    found.attributes = {name: it for name, it in found.attributes.items() if name not in twins}
    found.members = [it for it in found.members if it not in folded]
    if names:
        found.doc += f"\n\n**As in** `{twin.title}`: {', '.join(f'`{it}`' for it in names)}."


def name_of(member: Entry) -> str:
    return member.title.rpartition(".")[2]


def is_awaited(member: Entry) -> bool:
    return member.signature.startswith("await ")


def built_in_rules() -> str:
    """Return the rules that all built-in classes share."""
    return ast.get_docstring(tree(BUILT_IN_STUB))


def built_in_classes() -> list[Entry]:
    """Describe the built-in classes, with the methods that they inherit from private classes."""
    stub = tree(BUILT_IN_STUB)
    classes = {it.name: it for it in stub.body if isinstance(it, ast.ClassDef)}

    def parents(cls: ast.ClassDef) -> list[ast.ClassDef]:
        names = (ast.unparse(base).partition("[")[0] for base in cls.bases)
        return [classes[name] for name in names if name in classes]

    def all_methods(cls: ast.ClassDef) -> dict[str, Function]:
        found = {}
        for parent in parents(cls):
            found |= all_methods(parent)
        own = [it for it in cls.body if isinstance(it, Function)]
        return found | {it.name: it for it in own if it.name == "__init__" or ast.get_docstring(it)}

    entries = []
    for name, cls in classes.items():
        methods = all_methods(cls)
        constructor = stub_parameters(methods["__init__"]) if "__init__" in methods else ""
        found = Entry(name, ast.get_docstring(cls), f"{name}({constructor})")
        found.bases = [it.name for it in parents(cls) if not it.name.startswith("_")]
        for method in methods.values():
            is_public = method.name in OPERATORS or not method.name.startswith("_")
            if is_public and (method in cls.body or not found.bases):
                is_property = "property" in map(ast.unparse, method.decorator_list)
                call = "" if is_property else f"({stub_parameters(method)})"
                found.attributes[method.name + call] = ast.get_docstring(method)
        entries.append(found)
    return [it for it in entries if not it.title.startswith("_")]


@functools.cache
def tree(file: Path) -> ast.Module:
    return ast.parse((PACKAGE / "_concoord.pyi" if file.suffix == ".so" else file).read_text())


def definition(value: object) -> ast.ClassDef | Function:
    """Find the source of a class or a function. Its `__module__` may be an older name."""
    for name, module in list(sys.modules.items()):
        if name.startswith("concoord.") and vars(module).get(value.__name__) is value:
            for node in reversed(tree(Path(module.__file__)).body):
                if getattr(node, "name", None) == value.__name__:
                    return node
    raise LookupError(value)


def methods_of(cls: ast.ClassDef) -> dict[str, Function]:
    """Return the methods of a class. The implementation replaces its overloads."""
    return {it.name: it for it in cls.body if isinstance(it, Function)}


def attributes_of(scope: ast.ClassDef | ast.Module) -> dict[str, str]:
    """Return the docstring of each public attribute that has one."""
    found = {}
    for node, following in itertools.pairwise(scope.body):
        if isinstance(node, ast.Assign | ast.AnnAssign) and isinstance(following, ast.Expr):
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            found[target.id] = inspect.cleandoc(following.value.value)
    return {name: doc for name, doc in found.items() if not name.startswith("_")}


def parameters_of(function: object) -> str:
    """Return the parameters without `self` and types. `...` stands for a private default."""
    parameters = []
    for parameter in inspect.signature(function).parameters.values():
        default = parameter.default
        if default is not parameter.empty and not isinstance(default, int | float | str | tuple):
            default = default and ...
        if parameter.name != "self":
            parameters.append(parameter.replace(annotation=parameter.empty, default=default))
    return str(inspect.Signature(parameters))[1:-1].replace("=Ellipsis", "=...").replace("'", '"')


def stub_parameters(function: Function) -> str:
    for argument in ast.walk(function.args):
        if isinstance(argument, ast.arg):
            argument.annotation = None
    text = ast.unparse(function.args).removeprefix("self").removeprefix(", ")
    return text.replace("'", '"')

"""The interface of a class: the methods that clients may call.

It is read from the class itself, or received from a replica.
"""

from __future__ import annotations

import ast
import functools
import inspect
import sys
from inspect import Parameter as Kind
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._base.index import indexes_of
from concoord._base.inherited_mark import INTERNAL
from concoord._base.old_names import keep_old_name
from concoord._concoord import SPECIAL_METHODS

if TYPE_CHECKING:
    from collections.abc import Iterable
    from types import ModuleType

INIT = "__concoordinit__"
CREATE = "__concoordcreate__"

ERASE = "__concoorderase__"
REMOVE = "__concoordremove__"
"""The method that removes an object."""
HAS_CASCADE = "__concoordhascascade__"
"""The method that says whether the children of a removed object are still being removed."""
FIND = "__concoordfind__"
"""The method that searches an index."""
EDIT = "__concoordedit__"
"""The method that replaces values at paths."""

READ_ONLY = "__concoord_readonly__"
ATOMIC = "__concoord_atomic__"
ATOMIC_CLASS = "__concoord_atomic_class__"

EXPLICIT = "__concoord_explicit__"

NEEDS = "__concoord_needs__"
"""The attribute of a class that lists other classes, which are hosted together with it."""

COMMAND = "_concoord_command"
"""The name of the parameter through which a method learns its caller. Clients do not see it."""

_SPAWNED_MAIN = "__mp_main__"
"""The name of the main script in a process that `multiprocessing` has spawned."""

SOURCE_CHARS_MAX = 1_000
"""Limit for the source of a default or an annotation, in characters.

Longer ones are omitted, since they only help readers.
"""

_ANNOTATION_NODES = (
    ast.Expression,
    ast.Name,
    ast.Attribute,
    ast.Subscript,
    ast.Constant,
    ast.Tuple,
    ast.List,
    ast.BinOp,
    ast.BitOr,
    ast.Load,
)


class Parameter(NamedTuple):
    """A parameter of a method."""

    name: str
    """The name, without asterisks."""
    kind: int
    """How arguments bind to it: a value of `inspect.Parameter.kind`."""
    default: str | None
    """The default as Python source.

    It is `...` if only the class has the value, and `None` if there is no default.
    """
    annotation: str
    """The annotation as Python source, or an empty string."""


class Method(NamedTuple):
    """A method that clients may call."""

    name: str
    doc: str
    parameters: list[Parameter]
    returns: str
    read_only: bool


class Interface(NamedTuple):
    """The interface of a class. It suffices to create a proxy without the class."""

    name: str
    """The name of the class, as in `module.Class`."""
    doc: str
    methods: list[Method]


def interface_of(cls: type) -> Interface:
    """Return the interface of a class: its public methods, in order of definition."""
    methods = [_method(cls, INIT, inspect.getattr_static(cls, "__init__"))]
    if is_explicit(cls):
        # By this extra method, a proxy that lacks the class knows that objects need
        # `concoord.create`, and that the proxy's own arguments must not create one.
        methods.append(methods[0]._replace(name=CREATE, returns="bool"))
    methods += [_method(cls, name, attribute) for name, attribute in callables_of(cls).items()]
    return Interface(f"{module_name(cls)}.{cls.__qualname__}", _doc(cls), methods)


def callables_of(cls: type, *, internal: bool = False) -> dict[str, Any]:
    """Return what clients may call, or else the internal methods, as the class stores them.

    These are plain and static functions only. Properties, class methods and other callables are
    excluded, because their effects may not be part of the object's state.
    """
    found: dict[str, Any] = {}
    hidden = INTERNAL.methods_of(cls)
    for base in reversed(cls.__mro__[:-1]):
        for name, attribute in vars(base).items():
            if (name.startswith("_") and name not in SPECIAL_METHODS) or name == INIT:
                continue
            function = attribute.__func__ if isinstance(attribute, staticmethod) else attribute
            if inspect.isfunction(function) and (name in hidden) == internal:
                found[name] = attribute
            else:
                found.pop(name, None)
    return found


def is_explicit(cls: type) -> bool:
    """Return whether a class is *explicit*: only `concoord.create` creates its objects."""
    return is_declared_explicit(cls) if hasattr(cls, EXPLICIT) else _needs_arguments(cls)


def is_declared_explicit(cls: type) -> bool:
    """Return whether a class sets `__concoord_explicit__`.

    If so, not even a proxy with constructor arguments creates an object.
    """
    return bool(getattr(cls, EXPLICIT, False))


def _needs_arguments(cls: type[Any]) -> bool:
    """Return whether `cls()` is certain to fail. A decorator or a metaclass may add arguments."""
    init = cls.__init__
    if not inspect.isfunction(init) or type(cls).__call__ is not type.__call__:
        return False
    code = init.__code__
    has_positional = code.co_argcount - 1 > len(init.__defaults__ or ())
    return has_positional or code.co_kwonlyargcount > len(init.__kwdefaults__ or ())


def needed_by(classes: Iterable[type]) -> list[type]:
    """Return the other classes that must be hosted with these classes, in a fixed order."""
    found = list(classes)
    given = len(found)
    for cls in found:
        needs = getattr(cls, NEEDS, ())
        if not isinstance(needs, tuple | list) or not all(isinstance(it, type) for it in needs):
            message = f"{cls.__name__}.{NEEDS} must be a tuple of classes"
            raise TypeError(message)
        parents = (it.references for it in indexes_of(cls).values())
        needs = *needs, *(it for it in parents if isinstance(it, type))
        found += [it for it in dict.fromkeys(needs) if it not in found]
    return found[given:]


def signature_of(function: Any) -> inspect.Signature:
    """Return a signature, also if its annotations have names that only type checkers import.

    From Python 3.14 on, that needs no `from __future__ import annotations`. Such a function gets
    texts as its annotations, as it would with that line.
    """
    try:
        return inspect.signature(function)
    except Exception:
        if sys.version_info >= (3, 14):
            from annotationlib import Format

            return inspect.signature(function, annotation_format=Format.STRING)
        raise


def wants_command(function: Any) -> bool:
    """Return whether a method has the parameter `_concoord_command`, which gets its caller."""
    return inspect.isfunction(function) and COMMAND in signature_of(function).parameters


def module_name(cls: type) -> str:
    """Return the name of the module from which replicas import the class.

    It differs from `cls.__module__` if the class is defined in the running program.
    """
    return main_module() if cls.__module__ in {"__main__", _SPAWNED_MAIN} else cls.__module__


def imported_module(name: str) -> ModuleType | None:
    """Return the module that replicas import by this name, if this process has imported it."""
    return _main_script() if name == main_module() else sys.modules.get(name)


def main_module() -> str:
    """Return the name under which replicas import the main script of this process."""
    main = _main_script()
    if main.__spec__ is not None:
        return main.__spec__.name
    return _stem(getattr(main, "__file__", None) or "__main__")


@functools.lru_cache(maxsize=1)
def _stem(file: str) -> str:
    # Each received instance asks for the main module, and `Path` is slow.
    return Path(file).stem


def _main_script() -> ModuleType:
    # A spawned process makes the script its `__main__` only after it has run the script.
    spawned = sys.modules.get(_SPAWNED_MAIN)
    is_spawned = spawned is not None and spawned.__name__ == _SPAWNED_MAIN
    return sys.modules[_SPAWNED_MAIN if is_spawned else "__main__"]


def parse_interface(interface: tuple[str, str, list[Any]]) -> Interface:
    """Return the interface that a replica has sent.

    Its source becomes part of code that runs here. So only literals and names of types are
    accepted.
    """
    name, doc, methods = interface
    return Interface(
        name,
        doc,
        [
            Method(
                method,
                doc,
                [
                    Parameter(
                        parameter,
                        kind,
                        None if default is None else _literal(default),
                        _annotation(annotation),
                    )
                    for parameter, kind, default, annotation in parameters
                ],
                _annotation(returns),
                read_only,
            )
            for method, doc, parameters, returns, read_only in methods
        ],
    )


def parameters_of(cls: type, name: str, attribute: Any) -> tuple[list[Kind], Any]:
    """Return the parameters of a method that clients see, and its return annotation."""
    function = attribute.__func__ if isinstance(attribute, staticmethod) else attribute
    signature = _signature(cls if name == INIT else function)
    parameters = list(signature.parameters.values())
    if name != INIT and function is attribute:
        parameters = parameters[1:]
    return [each for each in parameters if each.name != COMMAND], signature.return_annotation


def default_of(parameter: Kind) -> str | None:
    """Return the default of a parameter, as `Parameter.default` has it."""
    return None if parameter.default is Kind.empty else _literal(repr(parameter.default))


def _method(cls: type, name: str, attribute: Any) -> Method:
    function = attribute.__func__ if isinstance(attribute, staticmethod) else attribute
    parameters, returns = parameters_of(cls, name, attribute)
    return Method(
        name,
        "" if function is object.__init__ else _doc(function),
        [
            Parameter(each.name, int(each.kind), default_of(each), _source(each.annotation))
            for each in parameters
        ],
        "None" if name == INIT else _source(returns),
        bool(getattr(function, READ_ONLY, False)),
    )


def _signature(function: Any) -> inspect.Signature:
    try:
        return signature_of(function)
    except ValueError:
        # A function written in C without a signature. The replicas check the arguments.
        kinds = {"args": Kind.VAR_POSITIONAL, "kwargs": Kind.VAR_KEYWORD}
        return inspect.Signature([Kind(name, kind) for name, kind in kinds.items()])


def _doc(of: Any) -> str:
    return inspect.cleandoc(of.__doc__ or "")


def _literal(source: str) -> str:
    """Return the source of a literal in normal form, or `...` if it is not a literal."""
    if len(source) > SOURCE_CHARS_MAX:
        return "..."
    try:
        return repr(ast.literal_eval(source))
    except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
        return "..."


def _source(annotation: Any) -> str:
    if annotation is Kind.empty:
        return ""
    source = annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)
    return _annotation(source)


@functools.lru_cache(maxsize=256)
def _annotation(source: str) -> str:
    """Return the source of an annotation if it only names types, or an empty string."""
    if not source or len(source) > SOURCE_CHARS_MAX:
        return ""
    try:
        tree = ast.parse(source, mode="eval")
        if all(isinstance(node, _ANNOTATION_NODES) for node in ast.walk(tree)):
            return ast.unparse(tree)
    except (ValueError, SyntaxError, MemoryError, RecursionError):
        pass
    return ""


keep_old_name(__name__)

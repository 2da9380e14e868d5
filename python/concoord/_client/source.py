"""The source code of proxy classes.

`concoord object` writes this source to a file, and `proxy_for` and `connect` run it.
"""

from __future__ import annotations

import keyword
import textwrap
from inspect import Parameter as Kind
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._base.interface import Interface, Method, Parameter

LINE_CHARS_MAX = 100

NEVER_CALLED = ("__repr__", "__str__")
"""`str` and `repr` of a proxy never call the object."""

NEVER_AWAITED = ("__bool__", "__contains__", "__len__")
"""Python calls these without `await`, so a proxy for asyncio can't have them."""


class Style(NamedTuple):
    """Whether the source is a module or a stub, and its kind of proxy."""

    stub: bool
    """Whether to write signatures only."""
    base: str
    """The class to inherit from."""
    is_awaited: bool = False
    """Whether the proxy is for asyncio."""


def class_source(interface: Interface, style: Style, prefix: str = "") -> str:
    """Return the source of a class with the methods of an interface. `prefix` starts its name."""
    lines = [f"class {prefix}{class_name(interface)}({style.base}):"]
    body = [_doc_source(interface.doc)] if interface.doc else []
    if not style.stub:
        body.append("\n".join(_attributes_source(interface)))
    omitted = NEVER_CALLED + (NEVER_AWAITED if style.is_awaited else ())
    methods = {method.name: method for method in interface.methods if method.name not in omitted}
    body += [_method_source(method, style) for method in methods.values()]
    if style.is_awaited and not style.stub and "close" in methods:
        # The end of `async with` closes the proxy, and does not call the object.
        body.append(f"async def __aexit__(self, *_):\n    await {style.base}.close(self)")
    lines.append(textwrap.indent("\n\n".join(body), "    "))
    return "\n".join(lines) + "\n"


def class_name(interface: Interface) -> str:
    """Return the name of the class, without its module."""
    return checked(interface.name.rpartition(".")[2])


def checked(name: str) -> str:
    """Return the name, or raise `ValueError` if it is not an identifier.

    Names may come from the network, and become part of source code that runs.
    """
    if not name.isidentifier() or keyword.iskeyword(name):
        message = f"{name!r} is not a valid name in Python"
        raise ValueError(message)
    return name


def _attributes_source(interface: Interface) -> Iterator[str]:
    """Yield the lines of the class attributes. A batch waits for the methods in `_reads`."""
    yield "__slots__ = ()"
    yield f"_class = {_quoted(interface.name)}"
    reads = ", ".join(f'"{checked(it.name)}"' for it in interface.methods if it.read_only)
    if reads:
        line = f"_reads = {{{reads}}}"
        yield from textwrap.wrap(
            line, LINE_CHARS_MAX - 4, subsequent_indent="    ", break_long_words=False
        )


def _quoted(name: str) -> str:
    """Return the name of a class as a literal. Its module may be no identifier, as `my-shop`."""
    return f'"{name}"' if name.replace(".", "_").isidentifier() else repr(name)


def _method_source(method: Method, style: Style) -> str:
    name = checked(method.name)
    receiver = "self"
    while receiver in (parameter.name for parameter in method.parameters):
        receiver += "_"
    returns = method.returns or ("Any" if style.stub else "")
    arrow = f" -> {returns}" if returns else ""
    parameters = [receiver, *_parameters_source(method.parameters, style)]
    # At run time, a plain function that returns the coroutine of the call is faster.
    start = "async def" if style.stub and style.is_awaited and name != "__init__" else "def"
    head = f"{start} {name}({', '.join(parameters)}){arrow}:"
    if len(head) + 4 > LINE_CHARS_MAX:
        head = "\n    ".join([f"{start} {name}(", *(f"{each}," for each in parameters)])
        head += f"\n){arrow}:"
    if style.stub:
        return f"{head} ..."
    call = ", ".join([f'"{method.name}"', *_arguments_source(method.parameters)])
    doc = [_doc_source(method.doc)] if method.doc else []
    body = [*doc, f"return {receiver}._call({call})"]
    return "\n".join([head, textwrap.indent("\n".join(body), "    ")])


def _parameters_source(parameters: list[Parameter], style: Style) -> Iterator[str]:
    """Yield the source of the parameters, with the marks between their kinds: `a, /, b, *, c`."""
    previous: int = Kind.POSITIONAL_ONLY
    for index, parameter in enumerate(parameters):
        if index and previous == Kind.POSITIONAL_ONLY != parameter.kind:
            yield "/"
        if parameter.kind == Kind.KEYWORD_ONLY and previous < Kind.VAR_POSITIONAL:
            yield "*"
        yield _parameter_source(parameter, style)
        previous = parameter.kind
    if parameters and previous == Kind.POSITIONAL_ONLY:
        yield "/"


def _parameter_source(parameter: Parameter, style: Style) -> str:
    stars = {int(Kind.VAR_POSITIONAL): "*", int(Kind.VAR_KEYWORD): "**"}.get(parameter.kind, "")
    annotation = parameter.annotation or ("Any" if style.stub else "")
    source = stars + checked(parameter.name) + (f": {annotation}" if annotation else "")
    if parameter.default is None:
        return source
    return source + (" = " if annotation else "=") + parameter.default


def _arguments_source(parameters: list[Parameter]) -> Iterator[str]:
    """Yield the source of the arguments of the call.

    An argument that is `...` is omitted from the call. So all arguments from the first one with the
    default `...` on are passed by name.
    """
    by_name = False
    for parameter in parameters:
        name = parameter.name
        by_name = by_name or parameter.default == "..."
        if parameter.kind == Kind.VAR_POSITIONAL:
            yield f"*{name}"
        elif parameter.kind == Kind.VAR_KEYWORD:
            yield f"**{name}"
        elif parameter.kind == Kind.KEYWORD_ONLY or (
            by_name and parameter.kind == Kind.POSITIONAL_OR_KEYWORD
        ):
            yield f"{name}={name}"
        else:
            yield name


def _doc_source(doc: str) -> str:
    plain = '"""' not in doc and "\\" not in doc and not doc.endswith('"')
    if not plain or not all(char.isprintable() or char == "\n" for char in doc):
        return repr(doc)
    return f'"""{doc}\n"""' if "\n" in doc else f'"""{doc}"""'

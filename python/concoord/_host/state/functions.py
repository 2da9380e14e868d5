"""Pickles two kinds of functions that `pickle` can't find by name.

- A function that the worker has replaced by a deterministic version, such as `time.monotonic`, is
  stored under the name of the original function.
- A lambda that uses no variables of an outer function is stored as its source text, with the name
  of its module and its default values. So a later edit of the module can't change what the stored
  lambda does.
"""

from __future__ import annotations

import ast
import builtins
import copy
import dis
import functools
import importlib
import inspect
import linecache
import sys
from types import CodeType, FunctionType, ModuleType
from typing import TYPE_CHECKING, Any

from concoord._base import rules
from concoord._host.code.fingerprint import is_standard
from concoord._host.runtime import determinism

if TYPE_CHECKING:
    from collections.abc import Iterator

STORED = "<stored> "
"""The prefix of the file name of an unpickled lambda. The lambda's source text follows it."""

_SIGNATURE_FLAGS = inspect.CO_VARARGS | inspect.CO_VARKEYWORDS | inspect.CO_GENERATOR
_CACHED_MAX = 4096

_NAME_FIELDS: dict[type, str] = {ast.Name: "id", ast.Attribute: "attr", ast.arg: "arg"}
"""The nodes in a lambda whose private names Python mangles, each with the field for its name."""


def reduce(value: Any) -> Any:
    """Tell `pickle` how to store a replaced function or a lambda.

    Otherwise return `NotImplemented`.
    """
    if replacement := determinism.replacements.get(id(value)):
        return load_replaced, (replacement.module, replacement.name)
    if type(value) is not FunctionType or (text := _text_of(value)) is None:
        return NotImplemented
    arguments = value.__globals__["__name__"], text
    # Set the defaults after the lambda is created, since a default may refer to the object that
    # holds the lambda.
    state = value.__defaults__, value.__kwdefaults__, vars(value)
    return (
        (load_lambda, arguments, state, None, None, fill)
        if any(state)
        else (load_lambda, arguments)
    )


def load_replaced(module: str, name: str) -> Any:
    """Return the function that now has this name in the module. Stored pickles call this."""
    return getattr(importlib.import_module(module), name)


def load_lambda(module: str, text: str) -> FunctionType:
    """Compile a lambda from its source, with the globals of `module`. Stored pickles call this."""
    return FunctionType(_compile(text), vars(importlib.import_module(module)))


def fill(function: FunctionType, state: tuple[Any, Any, dict[str, Any]]) -> None:
    """Set the default values and attributes of an unpickled lambda. Stored pickles call this."""
    function.__defaults__, function.__kwdefaults__, attributes = state
    vars(function).update(attributes)


def describe_missing_global(value: Any) -> str | None:
    """If an unpickled lambda uses a global name that its module lacks, describe the problem."""
    if type(value) is not FunctionType or not value.__code__.co_filename.startswith(STORED):
        return None
    names = value.__globals__
    for name in _globals_in(value.__code__):
        if name not in names and not hasattr(builtins, name):
            text = value.__code__.co_filename.removeprefix(STORED)
            return f"the stored `{text:.200}` uses {names['__name__']}.{name}"
    return None


def _text_of(function: FunctionType) -> str | None:
    """Return the source text of a lambda, or `None` if the function can't be stored as text."""
    code = function.__code__
    if code.co_name != "<lambda>" or code.co_freevars:
        return None
    module = sys.modules.get(function.__globals__.get("__name__", ""))
    if module is None or vars(module) is not function.__globals__:
        return None
    # Don't store lambdas of the standard library or of ConCoord. Replicas may have different
    # releases of these, and so different source text.
    if module.__name__.partition(".")[0] == "concoord" or is_standard(code.co_filename):
        return None
    return _find_text(module, code.co_filename, code, rules.current.stores_private_names)


@functools.lru_cache(_CACHED_MAX)
def _find_text(module: ModuleType, file: str, code: CodeType, mangles: bool) -> str | None:
    """Find the source text of a lambda's code object, or return `None`.

    A line may have several lambdas, and Python can be told to record no columns. So this compiles
    each lambda on that line, and compares the result with `code`.
    """
    tree = ast.parse(_source(module, file))
    if mangles:
        _mangle_private_names(tree)
    # Compile each candidate together with the module's imports, because Python compiles
    # `name.method()` differently if `name` was imported.
    imports = list(_imports_in(tree))
    for node in ast.walk(tree):
        if isinstance(node, ast.Lambda) and node.lineno == code.co_firstlineno:
            candidate = _without_defaults(node)
            alone = ast.Module([*imports, ast.copy_location(ast.Expr(candidate), node)], [])
            if _meaning(_lambda_in(compile(alone, file, "exec", dont_inherit=True))) == _meaning(
                code
            ):
                return ast.unparse(candidate)
    return None


def _source(module: ModuleType, file: str) -> str:
    if file.startswith(STORED):
        return file.removeprefix(STORED)
    # Prefer the loader, which has the cluster's version of the file rather than this host's.
    read = getattr(module.__loader__, "get_source", None)
    if read and getattr(module.__loader__, "path", None) == file:
        return read(module.__loader__.name) or ""  # type: ignore[union-attr]
    return "".join(linecache.getlines(file))


def _mangle_private_names(tree: ast.Module) -> None:
    """Rename `__rank` in the class `Row` to `_Row__rank`, as Python's compiler does.

    The text of a lambda then has the same meaning outside of its class.
    """
    classes = [it for it in ast.walk(tree) if isinstance(it, ast.ClassDef)]
    # The innermost class gives the prefix, so inner classes come first.
    for cls in reversed(classes):
        prefix = "_" + cls.name.lstrip("_")
        for node in (it for statement in cls.body for it in ast.walk(statement)):
            field = _NAME_FIELDS.get(type(node))
            name = getattr(node, field) if field else ""
            if field and prefix != "_" and name.startswith("__") and not name.endswith("__"):
                setattr(node, field, prefix + name)


def _imports_in(scope: ast.AST) -> Iterator[ast.stmt]:
    """Yield the import statements at module level, including those inside `if` and `try`."""
    for node in ast.iter_child_nodes(scope):
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            if getattr(node, "module", None) != "__future__":
                yield node
        elif not isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.expr)):
            yield from _imports_in(node)


def _without_defaults(node: ast.Lambda) -> ast.Lambda:
    """Return a copy of a lambda without its default expressions. Their values are pickled."""
    bare = copy.deepcopy(node)
    bare.args.defaults = []
    bare.args.kw_defaults = [None for _ in bare.args.kw_defaults]
    return bare


def _meaning(constant: object) -> object:
    """Return a comparable form of a code object or a constant, without file names or lines."""
    if not isinstance(constant, CodeType):
        return constant if type(constant) is frozenset else repr(constant)
    return [
        constant.co_code,
        constant.co_names,
        constant.co_varnames,
        constant.co_argcount,
        constant.co_posonlyargcount,
        constant.co_kwonlyargcount,
        constant.co_flags & _SIGNATURE_FLAGS,
        [_meaning(it) for it in constant.co_consts],
    ]


@functools.lru_cache(_CACHED_MAX)
def _compile(text: str) -> CodeType:
    return _lambda_in(compile(text, STORED + text, "eval", dont_inherit=True))


def _lambda_in(code: CodeType) -> CodeType:
    return next(it for it in code.co_consts if isinstance(it, CodeType))


def _globals_in(code: CodeType) -> Iterator[str]:
    yield from (it.argval for it in dis.get_instructions(code) if it.opname == "LOAD_GLOBAL")
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _globals_in(inner)

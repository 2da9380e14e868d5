"""For `concoord check`: finds out from the source of a class whether an attribute may be `None`."""

from __future__ import annotations

import ast
import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.check.program import Program


def may_be_none(program: Program, attribute: str) -> bool:
    """Return whether an attribute is annotated as optional, or is ever assigned `None`.

    Assigning a parameter that may be `None` counts, too.
    """
    for cls in program.classes:
        for member in cls.body:
            is_method = isinstance(member, ast.FunctionDef)
            optional = _optional_parameters(member) if isinstance(member, ast.FunctionDef) else ()
            wanted = f"self.{attribute}" if is_method else attribute
            for target, value in (it for node in ast.walk(member) for it in _assignments(node)):
                if ast.unparse(target) == wanted and ast.unparse(value) in ("None", *optional):
                    return True
    return False


def _assignments(node: ast.AST) -> Iterator[tuple[ast.expr, ast.expr]]:
    """Yield each target of an assignment with its value.

    A target with an optional annotation is reported as if `None` were assigned to it.
    """
    if isinstance(node, ast.AnnAssign):
        if _is_optional(node.annotation):
            yield node.target, ast.Constant(None)
        elif node.value:
            yield node.target, node.value
    elif isinstance(node, ast.Assign):
        for target in node.targets:
            if isinstance(target, ast.Tuple) and isinstance(node.value, ast.Tuple):
                yield from zip(target.elts, node.value.elts, strict=False)
            else:
                yield target, node.value


def _optional_parameters(function: ast.FunctionDef) -> list[str]:
    given = function.args
    positional = [*given.posonlyargs, *given.args]
    defaults = [
        *zip(reversed(positional), reversed(given.defaults), strict=False),
        *zip(given.kwonlyargs, given.kw_defaults, strict=True),
    ]
    by_default = [it.arg for it, value in defaults if value and ast.unparse(value) == "None"]
    annotated = [it for it in (*positional, *given.kwonlyargs) if _is_optional(it.annotation)]
    return by_default + [it.arg for it in annotated]


def _is_optional(annotation: ast.expr | None) -> bool:
    text = "" if annotation is None else ast.unparse(annotation).strip("'")
    return re.search(r"^(\w+\.)?Optional\[|^None \||\| None$", text) is not None

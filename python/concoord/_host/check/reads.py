"""The rules `readonly` and `guard`: methods whose changes are not stored must make none."""

from __future__ import annotations

import ast
from typing import TYPE_CHECKING

from concoord._host.check.calls import methods_of
from concoord._host.check.program import attribute_of_self, body_of, matches
from concoord._host.code.classes import GUARDS_HOOK

if TYPE_CHECKING:
    from collections.abc import Iterator

    from concoord._host.check.calls import Calls
    from concoord._host.check.changes import Changes
    from concoord._host.check.program import Fault

CHANGING_CALLS = r"""concoord\.(remove(_self)? | fencing_token | emit | call_later | call_when_lost
    | call_at | cancel_later)"""


def faults(calls: Calls, changes: Changes) -> Iterator[tuple[ast.AST, Fault]]:
    """Yield the nodes at which a method that must only read changes its object."""
    program = calls.program
    for method in filter(program.is_own, methods_of(program.classes)):
        if "concoord.readonly" in program.marks(method):
            fault = "readonly", f"{method.name} is marked @readonly, but changes the object"
        elif method.name == GUARDS_HOOK:
            fault = "guard", f"{GUARDS_HOOK} must only read, but changes the object"
        else:
            continue
        for node in body_of(method):
            is_change = any(
                changes.is_parameter(it[0], method, "self") for it in changes.made_by(node)
            )
            if is_change or _has_effect(calls, changes, node, {method}):
                yield node, fault


def _has_effect(calls: Calls, changes: Changes, node: ast.AST, seen: set[ast.AST]) -> bool:
    """Return whether a node calls a function of ConCoord that changes the object."""
    if not isinstance(node, ast.Call) or calls.program.is_silenced(node):
        return False
    for method in calls.callees(node.func)[:1] if attribute_of_self(node.func) else ():
        if method not in seen:
            seen.add(method)
            end = changes.first_choice(node, method)
            certain = (it for it in body_of(method) if getattr(it, "lineno", end) < end)
            return any(_has_effect(calls, changes, it, seen) for it in certain)
    return matches(CHANGING_CALLS, calls.program.resolve(node.func))

"""For `concoord check`: finds jobs whose step keys could change after a restore from a backup.

After a restore, a timer may fire again and start its job again. The job's idempotency keys
(`job.step_key`) are derived from the number of the timer, and from the job's task, id and
arguments. So the keys change if one of these differs the second time.
"""

from __future__ import annotations

import ast
from typing import TYPE_CHECKING

from concoord._host.check.caches import VARYING
from concoord._host.check.program import matches, value_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from concoord._host.check.program import Program

TIMERS = r"concoord\.(call_later | call_at)"
NOT_IN_KEYS = "delay", "priority", "key", "per_key", "on_failure"


def unstable_jobs(program: Program) -> Iterator[tuple[ast.AST, str]]:
    """Yield each `start_job` in a timer whose step keys could change, with the reason."""
    of_timers = _calls_of_timers(program, program.classes)
    of_later_timers = _calls_of_timers(program, of_timers)
    for call in of_timers:
        if program.resolve(call.func) != "concoord.start_job":
            continue
        values = [*call.args, *(it.value for it in call.keywords if it.arg not in NOT_IN_KEYS)]
        if call in of_later_timers:
            yield call, "its timer is set by a timer"
        elif any(_varies(program, it) for it in values):
            yield call, "its id or arguments contain the time or a random value"


def _calls_of_timers(program: Program, code: Iterable[ast.AST]) -> set[ast.Call]:
    """Return all calls that may run when a timer fires that `code` has set.

    These are the calls in the timer's method, and in the methods that it calls through `self`.
    """
    names = []
    for node in (node for part in code for node in ast.walk(part)):
        match node:
            case ast.Call(function, [_, ast.Constant(str(name)), *_]):
                if matches(TIMERS, program.resolve(function)):
                    names.append(name)
    found: set[ast.Call] = set()
    while names:
        methods = program.members(program.classes, names.pop())
        calls = {it for method in methods for it in ast.walk(method) if isinstance(it, ast.Call)}
        for call in calls - found:
            match call.func:
                case ast.Attribute(ast.Name("self"), name):
                    names.append(name)
        found.update(calls)
    return found


def _varies(program: Program, value: ast.AST) -> bool:
    for node in ast.walk(value):
        if isinstance(node, ast.Call) and matches(VARYING, program.resolve(node.func)):
            return True
        bound = value_of(program, node)
        if bound is not node and isinstance(bound, ast.expr) and _varies(program, bound):
            return True
    return False

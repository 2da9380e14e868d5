"""`concoord worker`: imports the tasks of a `Jobs`, and runs their jobs until a signal arrives."""

from __future__ import annotations

import logging
import sys
from typing import Any

from concoord._client.folder.commands import address_for
from concoord._client.ownership import Ownership
from concoord._host.code import class_names
from concoord._host.code.load import LoadError, load_module
from concoord._jobs.client.tasks import Registry
from concoord._jobs.worker.worker import GRACE_SECONDS, run_until_signal
from concoord._tools.terminal import HarmlessFormatter, complain
from concoord.exception import ConcoordError, RefusedError

FAILED, USAGE, NOT_FOUND, REFUSED = 1, 2, 4, 8
"""Exit codes of the program."""


def find_jobs(module_name: str, variable: str) -> Registry:
    """Import a module, and return its `Jobs` with that name."""
    module = load_module(module_name, f"{module_name}:{variable}")
    jobs = getattr(module, variable, None)
    if not isinstance(jobs, Registry):
        others = [name for name, each in vars(module).items() if isinstance(each, Registry)]
        message = f"module '{module_name}' has no Jobs named '{variable}'"
        raise LoadError(message + (f"; it has {', '.join(others)}" if others else ""))
    if not jobs.tasks:
        message = f"{module_name}:{variable} has no tasks: let that module import those with tasks"
        raise LoadError(message)
    return jobs


def main() -> int:
    """Take `MODULE:JOBS CONCURRENCY [BOOT] [--grace=SECONDS]`. Return the exit code."""
    _, target, concurrency, *boot = sys.argv
    # The command may be of another release than this package.
    has_grace = boot and boot[-1].startswith("--grace=")
    grace = float(boot.pop().partition("=")[2]) if has_grace else GRACE_SECONDS
    module_name, _, variable = target.partition(":")
    is_path = "/" in module_name or module_name.endswith(".py") or not module_name.split(".")[0]
    if is_path or not variable.isidentifier():
        return _fail(USAGE, _target_error(target))
    try:
        jobs = find_jobs(module_name, variable)
        if boot:
            _move(jobs, address_for(*boot))
        # This does nothing if the module has set up logging itself.
        handler = logging.StreamHandler()
        handler.setFormatter(HarmlessFormatter("%(asctime)s %(levelname)s %(message)s"))
        logging.basicConfig(level=logging.INFO, handlers=[handler])
        run_until_signal(jobs, int(concurrency), grace)
    except LoadError as error:
        return _fail(NOT_FOUND, error)
    except ConcoordError as error:
        return _fail(REFUSED if isinstance(error, RefusedError) else FAILED, error)
    return 0


def _move(jobs: Any, address: str) -> None:
    """Connect the queue to the cluster of `-b`.

    Warn if the queue shares a session, since that session stays with its former cluster.
    """
    former = jobs._client.bootstrap  # noqa: SLF001 - private to users, not to this package
    if jobs._ownership is not Ownership.OWNED and former != address:  # noqa: SLF001
        complain(
            "concoord",
            "warning: -b moves only the queue. The session that it came from stays at "
            f"{former.partition('?')[0]}, so let tasks get their objects from jobs.session",
        )
    jobs.connect_to(address)


def _target_error(target: str) -> str:
    module, variable, folder = class_names.split(target)
    is_meant = class_names.is_class_name(f"{module}.{variable}")
    advice = class_names.advice([f"{module}:{variable}"] if is_meant else [], folder)
    return f"write {target!r} as module:variable{advice or ', such as billing:jobs'}"


def _fail(code: int, reason: object) -> int:
    complain("concoord", reason)
    return code

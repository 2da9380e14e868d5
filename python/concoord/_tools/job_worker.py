"""`concoord worker`: imports the tasks of a `Jobs`, and runs their jobs until a signal arrives."""

from __future__ import annotations

import gc
import logging
import sys
from typing import TYPE_CHECKING, Any

from concoord._client.base_proxy import BaseProxy
from concoord._client.folder.commands import address_for
from concoord._client.object_proxy import BaseObjectProxy
from concoord._client.session import Session
from concoord._concoord import Client, without_folder_addresses
from concoord._host.code import class_names
from concoord._host.code.load import LoadError, load_module
from concoord._jobs.client.tasks import Registry
from concoord._jobs.worker.worker import GRACE_SECONDS, run_until_signal
from concoord._tools.terminal import HarmlessFormatter, complain
from concoord.exception import ConcoordError, RefusedError

if TYPE_CHECKING:
    from collections.abc import Iterator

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
        if boot and (refusal := _move(jobs, address_for(*boot))):
            return _fail(USAGE, refusal)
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


def _move(jobs: Any, address: str) -> str | None:
    """Connect the queue to the cluster of `-b`. Return a refusal if that would split the program.

    A task that uses another session or proxy would write to the queue's former cluster.
    """
    former = jobs._client.bootstrap  # noqa: SLF001 - private to users, not to this package
    jobs.connect_to(address)
    if _addresses(former) & _addresses(address):
        return None
    users = {name for name, at in _connections() if _addresses(at) & _addresses(former)}
    if not users:
        return None
    place = without_folder_addresses(former).partition("?")[0]
    return (
        f"-b would move only the queue, and tasks could still write to {place} "
        f"through the module's {' and '.join(sorted(users))}. Omit -b, and let the module choose "
        "its cluster, for example by an environment variable. Or keep no other session or proxy "
        "than the queue, and let tasks get their objects from jobs.session"
    )


def _addresses(bootstrap: str) -> set[str]:
    return {it.strip() for it in bootstrap.partition("?")[0].split(",")} - {""}


def _connections() -> Iterator[tuple[str, str]]:
    """Yield the class name and the bootstrap of each open session and proxy in this process."""
    gc.collect()
    for each in gc.get_objects():
        # `isinstance` would load the lazy objects of frameworks.
        if issubclass(type(each), (Session, BaseProxy, BaseObjectProxy)):
            for client in gc.get_referents(each):
                if type(client) is Client and client.health()[0] != "closed":
                    yield type(each).__name__, client.bootstrap


def _target_error(target: str) -> str:
    module, variable, folder = class_names.split(target)
    is_meant = class_names.is_class_name(f"{module}.{variable}")
    advice = class_names.advice([f"{module}:{variable}"] if is_meant else [], folder)
    return f"write {target!r} as module:variable{advice or ', such as billing:jobs'}"


def _fail(code: int, reason: object) -> int:
    complain("concoord", reason)
    return code

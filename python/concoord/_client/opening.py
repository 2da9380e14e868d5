"""`concoord.open`, which returns a session with a local data folder or with a cluster."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, get_args

from concoord._base import rules
from concoord._base.argument_types import check_type
from concoord._base.duration import to_seconds
from concoord._base.hosted_import import is_hosted_import
from concoord._base.interface import main_module, module_name
from concoord._base.old_names import keep_old_name
from concoord._base.place import folder_in
from concoord._client.base_proxy import BaseProxy
from concoord._client.folder.files import with_home
from concoord._client.folder.install import UpgradePolicy, install
from concoord._client.folder.presence import opening
from concoord._client.mistaken_addresses import check_addresses
from concoord._client.session import DEFAULT_TIMEOUT, AsyncSession, Session
from concoord._concoord import BUILTIN_CLASSES, Client
from concoord._values.module_classes import classes_in
from concoord.exception import FolderError

if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import ModuleType

    from concoord._base.duration import Duration

_UNLIMITED_SECONDS = 1e9


def open(  # noqa: A001 - as in `gzip` and `shelve`
    place: str | os.PathLike[str],
    /,
    *classes: type | ModuleType,
    timeout: Duration | None = None,
    upgrade: UpgradePolicy = "forward",
) -> Session:
    """Open a data folder or a cluster, and return a session with it.

    >>> with concoord.open("./data", shop) as db:
    ...     db.get(Account, "alice").deposit(50)
    50

    For a cluster, pass its addresses. `open` then installs no code, and the session connects at its
    first call:

    >>> db = concoord.open("127.0.0.1:14000")

    For a folder, `open` starts one replica, which imports your classes from their files. So define
    the classes in a module, and not in a notebook. If a script defines a class and opens the
    folder, put the rest of the script under `if __name__ == "__main__":`. The replica keeps its key
    in `~/.config/concoord/keys`, or below `XDG_CONFIG_HOME` if you set that variable.

    **Sharing.** Several programs and their forked children can open one folder, if one user runs
    them on one host. They share one replica, and restart it if it dies. Each call still takes
    effect once. One of the programs shows the output of methods, and the prompt of a
    `breakpoint()`. A crash may undo the changes that you make at that prompt.

    **Closing.** A folder stays open until each program has ended, or has closed its sessions. A
    timer that becomes due while the folder is closed fires at the next opening. ConCoord may close
    a session that your program no longer refers to, so keep a reference while an object watches
    that session with `call_when_lost`.

    **Close a folder before you move, copy, replace or delete it.** Copying files over an open
    folder damages the data without an error.

    **Changed code.** `open` installs your changed files, as `concoord upgrade --keep-missing` does.
    If the upgrade fails or is interrupted, the folder stays unchanged. To undo an edit, put your
    old files back, because `open` would reverse a `concoord upgrade --rollback`. `open` never goes
    back to a replaced version that lacks a unique index or a reference. If you move a class to
    another module, import it in the old module, or run `concoord upgrade --rename`.

    `open` also converts the objects if the minor version of Python or of an imported package has
    changed, or if a patch release has changed the fields of a class. That needs neither the old
    Python nor the old packages. Before `open` migrates or converts objects, it saves a backup for
    `concoord restore` in the subfolder `concoord-open`. The folder keeps the last three backups of
    each kind.

    Args:
        place: A folder or addresses. A `Path`, or a string that begins with `.`, `/` or `~`, is a
            folder, and is created if necessary. Any other string has the addresses of replicas,
            such as `"db1:14000,db2:14000,db3:14000"`. Addresses may end with an option such as
            `?reads=followers`, but a folder takes no options.
        *classes: The classes whose objects the folder stores. A module stands for the classes in
            its `__all__`, or else for the public classes that it defines. Exceptions, enums,
            abstract classes and protocols are skipped. So are dataclasses and models, unless they
            are atomic or declare an index. Each folder also has the classes `Jobs`, `Schedule` and
            `RateLimiter`.
        timeout: The longest wait for the reply to a call, as a `Duration`. The default is 60
            seconds. If a program opens a folder and runs in a terminal, the default is no limit,
            because a call may wait at a breakpoint.
        upgrade: When `open` installs your changed files in a folder, as `concoord upgrade` does.
            `"forward"` installs them, but raises for a version that was replaced if another
            program has the folder open. `"always"` also installs such a version. `"alone"`
            installs nothing beside another program. With `"never"`, the folder keeps its stored
            code.

    Returns:
        A `Session`. Close the session with `close`, or use it in a `with` block.

    Raises:
        FolderError: The folder can't be used, or your classes can't be installed in it.
        BootstrapError: `place` is neither a folder nor a list of addresses. For a relative path,
            write `"./data"` instead of `"data"`.
    """
    return Session._of(_client(place, classes, timeout, upgrade))  # noqa: SLF001 - private to users, not to this package


def open_for_asyncio(
    place: str | os.PathLike[str],
    /,
    *classes: type | ModuleType,
    timeout: Duration | None = None,
    upgrade: UpgradePolicy = "forward",
) -> AsyncSession:
    """Open a data folder or a cluster, and return a session for asyncio.

    >>> async def main():
    ...     with concoord.aio.open("./data", shop) as db:
    ...         return await db.get(Account, "alice").deposit(50)
    >>> asyncio.run(main())
    50

    The parameters and the errors are those of `concoord.open`. Don't await this function: it is no
    coroutine, and blocks the event loop until a folder is open.

    Returns:
        An `aio.Session`.
    """
    return AsyncSession._of(_client(place, classes, timeout, upgrade))  # noqa: SLF001 - private to users, not to this package


def _client(
    place: str | os.PathLike[str],
    given: Sequence[type | ModuleType],
    timeout: Duration | None,
    upgrade: UpgradePolicy,
) -> Client:
    check_type("place", place, str | os.PathLike, "a folder such as './data', or addresses")
    if upgrade not in get_args(UpgradePolicy):
        raise ValueError(
            f"upgrade must be 'forward', 'always', 'alone' or 'never', not {upgrade!r:.80}"
        )
    classes = classes_in(given)
    text = os.fspath(place)
    folder = folder_in(place)
    if timeout is None:
        timeout = _UNLIMITED_SECONDS if folder is not None and os.isatty(0) else DEFAULT_TIMEOUT
    seconds = to_seconds("timeout", timeout)
    if folder is None:
        check_addresses(text, has_classes=bool(classes))
        return Client.patient(text, seconds)
    _refuse_in_hosted_code(folder)
    names = [name for name in map(_hosted_name, classes) if name not in BUILTIN_CLASSES]
    path = with_home(folder).resolve()
    # With the names, a folder whose stored code no longer imports would get the present files.
    keeps_code = upgrade == "never" and os.access(path / "identity", os.F_OK)
    with opening(path, () if keeps_code else names, seconds) as opened:
        install(opened, names, upgrade)
    return opened.client


def _refuse_in_hosted_code(folder: str) -> None:
    if rules.is_worker or is_hosted_import.get():
        raise FolderError(
            f"the replica imports the modules of hosted classes, so these can't open {folder}: put "
            'the call under `if __name__ == "__main__":`, or move the classes to another module'
        )


def _hosted_name(cls: type) -> str:
    """Return the dotted name by which the replica imports a class.

    For a proxy class, return the name of the class that the proxy calls.
    """
    if issubclass(cls, BaseProxy):
        return cls._class
    if cls.__module__ == "__main__" and not _is_main_a_file():
        raise FolderError(
            f"{cls.__name__} is defined in a notebook or at a prompt, but the replica imports its "
            "classes from files: save it in a module, as `%%writefile shop.py` does"
        )
    if cls.__qualname__ != cls.__name__:
        raise FolderError(f"the replica can't import {cls.__qualname__}: move it to the top level")
    if cls.__module__ == "__main__" and not hasattr(sys.modules["__main__"], cls.__name__):
        raise FolderError(
            f"the replica can't import {cls.__name__}, because its script runs inside "
            f"{main_module()}: move the class to a module, and import that module in the script"
        )
    return f"{module_name(cls)}.{cls.__name__}"


def _is_main_a_file() -> bool:
    file = getattr(sys.modules["__main__"], "__file__", None) or ""
    # From Python 3.13 on, the interactive prompt has a `__file__`, too: `_pyrepl/__main__.py`.
    return file.endswith(".py") and Path(file).parent.name != "_pyrepl"


keep_old_name(__name__)

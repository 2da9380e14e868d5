"""Records the former names of renamed value classes and exception classes.

The names are kept in a generated file among the cluster's source files. So they change together
with the code at an upgrade or a rollback, and backups contain them. `concoord upgrade` passes the
names as command-line arguments to the worker that collects the local files. See `former_names.rs`
in `concoord-cli`.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, NamedTuple

from concoord._host.code.load import LoadError
from concoord._values import former_names
from concoord._values.instances import find

if TYPE_CHECKING:
    from collections.abc import Container

FILE = "concoord/former_names.py"


class Renames(NamedTuple):
    """The renames that `concoord upgrade` asks for. Both dicts map an old name to a new name.

    `kept` has the renames of earlier upgrades, and `added` has the `--rename` options of this one.
    """

    kept: dict[str, str]
    added: dict[str, str]

    @classmethod
    def parse(cls, arguments: list[str]) -> Renames:
        """Parse the worker's arguments, such as `--rename=old.Name=new.Name`."""
        renames = cls({}, {})
        for argument in arguments:
            option, old, new = argument.split("=", 2)
            {"--kept": renames.kept, "--rename": renames.added}[option][old] = new
        return renames

    def write(self, sources: dict[str, bytes], hosted: Container[type]) -> None:
        """Add the file of former names to `sources`. Raise `LoadError` for an invalid rename."""
        added: dict[str, str] = {}
        for old, new in self.added.items():
            added |= _expanded(old, new, hosted)
        names = {old: added.get(new, new) for old, new in self.kept.items()} | added
        # Drop a rename if the class has returned to that former name.
        names = {old: new for old, new in sorted(names.items()) if old != new}
        _refuse_names_in_use(names)
        if names:
            sources[FILE] = "".join(f"# {old}={new}\n" for old, new in names.items()).encode()


def install(sources: dict[str, bytes]) -> None:
    """Register the former names that the file in `sources` lists.

    A name is skipped if the code no longer has the class to which it was renamed.
    """
    lines = sources.get(FILE, b"").decode().splitlines()
    names = dict(line.removeprefix("# ").split("=", 1) for line in lines)
    former_names.install({old: cls for old, new in names.items() if (cls := _class_named(new))})


def _refuse_names_in_use(names: dict[str, str]) -> None:
    """Raise `LoadError` if the code has a class under one of these former names."""
    in_use = {old: new for old, new in names.items() if _class_named(old) is not None}
    if returned := {old: new for old, new in in_use.items() if _class_named(new) is None}:
        options = " ".join(f"--rename {new}={old}" for old, new in returned.items())
        raise LoadError(
            f"the code has {', '.join(returned)} again, although an earlier upgrade has renamed "
            f"these classes. If they have got their former names back, add `{options}`"
        )
    for old, new in in_use.items():
        raise LoadError(
            f"{old} can't be renamed: the new code still has that class beside {new}. "
            f"Delete it, or else give the former name up with --remove {old}"
        )


def _expanded(old: str, new: str, hosted: Container[type]) -> dict[str, str]:
    """Return the old and new name of each class that one `--rename` covers.

    `old.*=new.*` covers all classes of a module, except the hosted classes.
    """
    old_module, _, old_name = old.rpartition(".")
    module, _, name = new.rpartition(".")
    if old_name == name == "*":
        members = getattr(sys.modules.get(module), "__dict__", ())
        names = {f"{old_module}.{it}": f"{module}.{it}" for it in members}
    else:
        is_name = all(map(str.isidentifier, old.replace("-", "_").split(".")))
        names = {old: new} if is_name else {}
    names = {
        former: it for former, it in names.items() if _is_other_class(_class_named(it), hosted)
    }
    if not names:
        raise LoadError(
            f"{old} can't be renamed: it is no hosted class of this cluster, and {new} is no class "
            "of values or exceptions that the hosted modules import"
        )
    return names


def _class_named(name: str) -> type | None:
    module, _, path = name.rpartition(".")
    return find(module, path)


def _is_other_class(cls: type | None, hosted: Container[type]) -> bool:
    return cls is not None and cls not in hosted

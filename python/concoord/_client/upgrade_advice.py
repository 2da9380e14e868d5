"""Explains that a cluster stores a ready-made class of an earlier release."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

from concoord.exception import NoSuchMethodError

if TYPE_CHECKING:
    from concoord._concoord import Client


def outdated_class(client: Client, class_name: str, problem: object) -> NoSuchMethodError:
    """Return an error that names the command which replaces the class."""
    # Drop the options of the bootstrap. They name this program's token, which may lack the right to
    # upgrade.
    replicas = shlex.quote(client.bootstrap.partition("?")[0])
    return NoSuchMethodError(
        f"{problem}: the cluster stores the {class_name.rpartition('.')[2]} of an earlier release. "
        f"When all replicas have this release, run `concoord upgrade {class_name} -b {replicas}` "
        "in the folder of the cluster's other classes"
    )

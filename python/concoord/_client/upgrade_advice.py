"""Explains that a cluster stores a ready-made class of an earlier release."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING
from urllib.parse import parse_qsl

from concoord.exception import NoSuchMethodError

if TYPE_CHECKING:
    from concoord._concoord import Client


def outdated_class(client: Client, class_name: str, problem: object) -> NoSuchMethodError:
    """Return an error that names the command which replaces the class."""
    # Drop the options of the bootstrap. They name this program's token, which may lack the right to
    # upgrade.
    addresses, _, options = client.bootstrap.partition("?")
    place = shlex.quote(dict(parse_qsl(options)).get("folder", addresses))
    return NoSuchMethodError(
        f"{problem}: the cluster stores the {class_name.rpartition('.')[2]} of an earlier release. "
        f"When all replicas have this release, run `concoord upgrade {class_name} -b {place}` "
        "in the folder of the cluster's other classes"
    )

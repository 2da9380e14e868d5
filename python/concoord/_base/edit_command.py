"""The command that a worker advises for a value that can't be pickled."""

from __future__ import annotations

import shlex

_START = "`concoord objects edit -b "
_ANY_CLUSTER = "ADDRESS_OR_FOLDER"
"""A worker does not know how its cluster is reached. Without `-b`, the edit could hit another."""


def in_backquotes(class_name: str, name: str, assignment: str) -> str:
    """Return the command for an object. `assignment` is a word such as `known:=null`."""
    end_of_options = ["--"] if name.startswith("-") else []
    words = [_ANY_CLUSTER, *end_of_options, class_name, name, assignment]
    return f"{_START}{shlex.join(words)}`"


def with_folder(message: str, folder: str) -> str:
    """Return a message in which such a command, if there is one, names the folder."""
    return message.replace(_START + _ANY_CLUSTER, _START + shlex.quote(folder))

"""Parses a *place*: the first argument of `concoord.open`, or the value of a command's `-b`.

A place names a data folder or the addresses of replicas. Each start of the `concoord` command
imports this module, so the module imports little.
"""

from __future__ import annotations

import os

from concoord._concoord import check_path, names_folder

_BOOT_PREFIXES = ("--boot=", "-b=", "-b")


def folder_in(place: str | os.PathLike[str]) -> str | None:
    """Return the path of the folder that a place names, or `None` if the place has addresses.

    Raise `ValueError` for a path with quotes or blanks around it.
    """
    if isinstance(place, str) and not names_folder(place):
        return None
    path = os.fsdecode(place)
    check_path(path)
    return path


def is_bare_name(text: str) -> bool:
    """Return whether a text is one name without a port, which could also be meant as a folder."""
    has_letter = any(map(str.isalpha, text))
    return has_letter and not any(sign in text for sign in ":,?/")


def is_relative_path(text: str) -> bool:
    """Return whether a text with a slash is a path like `data/shop`, and not a mistyped address."""
    addresses = text.partition("?")[0]
    return "/" in addresses and ":" not in addresses.partition("/")[0]


def folder_advice(text: str) -> str:
    """Return the advice for a text that was read as an address, but is probably a folder."""
    return f"write {'./' + text!r}. For a host with that name, add its port"


class BootOption:
    """The option `-b` in a command line."""

    def __init__(self, index: int, prefix: str, value: str) -> None:
        """Describe the argument at `index`, which consists of `prefix` and `value`."""
        self.index = index
        self.prefix = prefix
        self.value = value

    @classmethod
    def find(cls, arguments: list[str]) -> BootOption | None:
        """Return the first `-b` of a command line, in any of its spellings."""
        for index, word in enumerate(arguments):
            if word == "--":
                break
            if word in {"-b", "--boot"}:
                has_value = index + 1 < len(arguments)
                return cls(index + 1, "", arguments[index + 1]) if has_value else None
            for prefix in _BOOT_PREFIXES:
                if word.startswith(prefix):
                    return cls(index, prefix, word.removeprefix(prefix))
        return None

    def replaced(self, arguments: list[str], value: str) -> list[str]:
        """Return the command line with another value for this option."""
        return [*arguments[: self.index], self.prefix + value, *arguments[self.index + 1 :]]

    def may_be_folder(self) -> bool:
        """Return whether the value names a folder, or may be a mistyped name of a folder."""
        try:
            folder = folder_in(self.value)
        except ValueError:
            # The command itself refuses this value.
            return False
        return folder is not None or is_bare_name(self.value) or is_relative_path(self.value)

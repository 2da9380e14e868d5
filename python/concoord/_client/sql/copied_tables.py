"""Receives the copy of the tables that the command `concoord sql` has written.

The files have no names, so the kernel frees them when their last process ends, however it ends.
`tables.rs` in `concoord-cli` defines their content.
"""

from __future__ import annotations

import json
import os
import socket
from typing import Any, NamedTuple


class Mixture(NamedTuple):
    """A column whose values, or some of their fields, have no SQL type. See `mixtures.rs`."""

    name: str
    """The name that queries can't use."""
    column: str
    """The column of the file that has the values."""
    json_column: str
    """The name under which queries get these values."""
    odd_column: str
    """The column of the file that marks the rows which cause the mixture."""
    message: str


class Table(NamedTuple):
    """A file with one row of JSON in each line."""

    name: str
    columns: dict[str, str]
    """The SQL type of each column."""
    mixtures: list[Mixture]
    path: str
    line_bytes_max: int


class CopiedTables:
    """Owns the files of one copy. The first file describes the other ones."""

    def __init__(self) -> None:
        """Begin without files."""
        self._descriptors: list[int] = []
        self._description: Any = None

    def receive(self, channel: socket.socket) -> bytes:
        """Receive one message, which may have a file. Return its text, or nothing at the end."""
        text, descriptors, _, _ = socket.recv_fds(channel, 1 << 16, 1)
        self._descriptors += descriptors
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
        return text

    @property
    def is_complete(self) -> bool:
        """Whether all files have arrived."""
        if not self._descriptors:
            return False
        return len(self._descriptors) == 1 + len(self._described()["tables"])

    def class_tables(self) -> list[str]:
        """Return the names of the tables of all classes, whether they were copied or not."""
        return list(self._described()["class_tables"])

    def tables(self) -> list[Table]:
        """Return the copied tables."""
        return [
            Table(
                name=table["name"],
                columns={it["name"]: it["type"] for it in table["columns"]},
                mixtures=[Mixture(**it) for it in table["mixtures"]],
                path=f"/dev/fd/{descriptor}",
                line_bytes_max=table["line_bytes_max"],
            )
            for table, descriptor in zip(
                self._described()["tables"], self._descriptors[1:], strict=True
            )
        ]

    def close(self) -> None:
        """Free the files."""
        self._description = None
        while self._descriptors:
            os.close(self._descriptors.pop())

    def _described(self) -> Any:
        if self._description is None:
            with os.fdopen(self._descriptors[0], "rb", closefd=False) as file:
                file.seek(0)
                self._description = json.load(file)
        return self._description

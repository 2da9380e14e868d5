"""The Python part of `concoord sql`: runs the query, and writes its result.

The command copies the data. `engine.rs` in `concoord-cli` describes how the two talk to each other.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import threading
from typing import TYPE_CHECKING, Any

from concoord._client.sql.copied_tables import CopiedTables
from concoord._client.sql.installation import require_duckdb
from concoord._tools.terminal import complain
from concoord.exception import RefusedError

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection, DuckDBPyRelation

_EXIT_REPORTED = 3
"""Tells the command that an error was printed. The command then exits with 1."""

_EXIT_REFUSED = 8


def main() -> int:
    """Run the task that the command sends. Return the exit code."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        require_duckdb()
    except ImportError as error:
        complain("concoord", error)
        return _EXIT_REPORTED
    import duckdb

    try:
        with socket.socket(fileno=0) as command, command.makefile("rb") as lines:
            _run(json.loads(lines.readline()), command)
    except RefusedError as error:
        complain("concoord", error)
        return _EXIT_REFUSED
    except BrokenPipeError:
        # The reader has enough, as `head` does. Python would try to flush again when it exits.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except (duckdb.Error, OSError, ValueError) as error:
        # DuckDB indents its lists with tabs, which would be escaped.
        complain("concoord", str(error).replace("\t", " "))
        return _EXIT_REPORTED
    return 0


def _run(task: dict[str, Any], command: socket.socket) -> None:
    from concoord._client.sql import engine

    def copy_tables(text: str) -> CopiedTables:
        command.sendall(f"{json.dumps(text)}\n".encode())
        copy = CopiedTables()
        while not copy.is_complete:
            if not copy.receive(command):
                # The command was killed.
                sys.exit(_EXIT_REPORTED)
        return copy

    connection = engine.connect()
    tables = engine.copy_for(connection, task["query"], copy_tables)
    # The socket is closed before the process ends, so the thread needs its own descriptor.
    threading.Thread(target=_end_with_command, args=[command.dup()], daemon=True).start()
    with engine.running(connection, tables, task["query"]) as relation:
        _write(task, connection, relation)


def _end_with_command(command: socket.socket) -> None:
    """End this process if the command is killed, so that the copy is freed."""
    command.recv(1)
    os._exit(_EXIT_REPORTED)


def _write(
    task: dict[str, Any], connection: DuckDBPyConnection, relation: DuckDBPyRelation
) -> None:
    from concoord._tools import sql_formats

    if task["format"] == "parquet":
        sql_formats.write_parquet(relation, f"/dev/fd/{sys.stdout.fileno()}")
        return
    if task["format"] == "table":
        sql_formats.print_table(connection, relation)
        sys.stdout.flush()
        return
    with os.fdopen(os.dup(sys.stdout.fileno()), "w", encoding="utf-8", newline="") as file:
        if task["format"] == "csv":
            sql_formats.write_csv(connection, relation, file, exact_texts=task["exact_texts"])
        else:
            sql_formats.write_json(connection, relation, file)

"""The Python part of `concoord sql`: runs the query, and writes its result.

The command copies the data. `engine.rs` in `concoord-cli` describes how the two talk to each other.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
from pathlib import Path
from typing import Any, TextIO

from concoord._client.sql.installation import require_duckdb
from concoord._tools.terminal import complain
from concoord.exception import RefusedError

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
        with socket.socket(fileno=0) as end, end.makefile("rw", encoding="utf-8") as command:
            _run(json.loads(command.readline()), command)
    except RefusedError as error:
        complain("concoord", error)
        return _EXIT_REFUSED
    except BrokenPipeError:
        # The reader has enough, as `head` does. Python would try to flush again when it exits.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except (duckdb.Error, OSError, ValueError) as error:
        complain("concoord", error)
        return _EXIT_REPORTED
    return 0


def _run(task: dict[str, Any], command: TextIO) -> None:
    from concoord._client.sql import engine
    from concoord._tools import sql_formats

    def copy_tables(text: str) -> None:
        command.write(f"{json.dumps(text)}\n")
        command.flush()
        if not command.readline():
            # The command was killed.
            sys.exit(_EXIT_REPORTED)

    folder = Path(task["folder"])
    connection = engine.connect(folder)
    relation = engine.run(connection, folder, copy_tables, task["query"])
    if task["format"] == "parquet":
        sql_formats.write_parquet(relation, task["result"])
        return
    if task["format"] == "table":
        sql_formats.print_table(connection, relation)
        sys.stdout.flush()
        return
    target = task["result"] or os.dup(sys.stdout.fileno())
    with open(target, "w", encoding="utf-8", newline="") as file:  # noqa: PTH123 - it may be a descriptor
        if task["format"] == "csv":
            sql_formats.write_csv(connection, relation, file, exact_texts=task["exact_texts"])
        else:
            sql_formats.write_json(connection, relation, file)

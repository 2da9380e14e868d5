"""Runs `concoord upgrade` for a data folder, and reads the events that the command prints.

`crates/concoord-cli/src/commands/upgrade/report.rs` defines the events.
"""

from __future__ import annotations

import contextlib
import json
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from concoord._client.folder.interpreter import python_program
from concoord._client.folder.notices import say

if TYPE_CHECKING:
    from collections.abc import Sequence

    from concoord._client.folder.presence import Opening

_ATTEMPTS_MAX = 5


class Backup(NamedTuple):
    """A backup in the folder."""

    path: str
    time_ms: int
    """When it was saved, in milliseconds since 1970."""


class Outcome:
    """What one run of the command has reported."""

    def __init__(self, title: str) -> None:
        """Take the line that a terminal shows if the upgrade takes longer than a second."""
        self._title = title
        self._unread = b""
        self.has_succeeded = False
        self.reason = ""
        """Why the upgrade has failed. It is empty if the command has ended without saying so."""
        self.is_temporary = False
        """Whether the same command may succeed in a moment."""
        self.warnings: list[str] = []
        self.backup: str | None = None
        """The file with the data from before the migration."""
        self.earlier_backup: Backup | None = None
        """If the migrations contradict those that have run, the newest backup that they fit."""
        self.earlier_files: list[str] = []
        """The files that go back to a version which the folder has had before."""
        self.has_undone_files = False
        """Whether a file returns to a version that a rollback has undone."""
        self.needs_force = False
        """Whether the upgrade has failed because it goes back to such a version."""
        self.fits_by_dropping = False
        """Whether the failed upgrade would succeed with `--drop-values`."""

    def read(self, output: bytes) -> None:
        """Handle the next bytes of the command's standard output."""
        *lines, self._unread = (self._unread + output).split(b"\n")
        # A `sitecustomize` module may print lines, too.
        for line in (it for it in lines if it.startswith(b'{"event":')):
            self._handle(json.loads(line))

    def _handle(self, event: dict[str, Any]) -> None:
        match event["event"]:
            case "slow":
                _show_progress(self._title)
            case "progress":
                _show_progress(event["text"])
            case "warning":
                self.warnings.append(event["text"])
            case "backup":
                self.backup = event["path"]
            case "earlier_backup":
                self.earlier_backup = Backup(event["path"], event["time_ms"])
            case "earlier_files":
                self.earlier_files = event["files"]
            case "undone_files":
                self.has_undone_files = True
            case "needs_force":
                self.needs_force = True
            case "dropping_fits":
                self.fits_by_dropping = True
            case "failure":
                self.reason = event["reason"]
                self.is_temporary = event["is_temporary"]
            case "success":
                self.has_succeeded = True


def run_upgrade(opening: Opening, arguments: Sequence[str], title: str) -> Outcome:
    """Run the upgrade. Repeat it after a temporary failure, such as a restart of the replica."""
    command = ["upgrade", *arguments, "--events", "--python", python_program()]
    command += ["--backups", str(opening.folder.own_path)]
    for _ in range(_ATTEMPTS_MAX):
        outcome = Outcome(title)
        output = opening.launcher.run(command, outcome.read)
        if not outcome.is_temporary:
            break
    if not outcome.has_succeeded and not outcome.reason:
        outcome.reason = f"the upgrade was killed, or has crashed\n{output.notes}".strip()
    return outcome


def _show_progress(text: str) -> None:
    with contextlib.suppress(OSError, ValueError, AttributeError):
        if sys.stderr.isatty():
            say(text)

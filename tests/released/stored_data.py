"""Runs this build on the data that a release has written."""

from __future__ import annotations

import json
import pickle
import shutil
import sys
import tarfile
import time
from typing import TYPE_CHECKING, Any

from released.readings import RELEASED, VERSION, Gateway
from support.cluster import DURABLE, NEVER_ALONE, Cluster

import concoord

if TYPE_CHECKING:
    from pathlib import Path

KEEP_SESSIONS = ("--session-timeout", "600")

# Stored code runs only on the minor version of Python that has written it. On any other, the
# workers claim to be that version, so that the data folders are tested there, too.
CLAIM_VERSION = """
import collections, sys, types
from concoord._host.code import fingerprint
version = collections.namedtuple("Version", "major minor")(*{})
fingerprint.sys = types.SimpleNamespace(**{{**vars(sys), "version_info": version}})
"""


def recorded_by(release: str) -> dict[str, Any]:
    return json.loads((RELEASED / release / "values.json").read_text(encoding="utf-8"))


def grow_to_three(replicas: Cluster) -> None:
    """Add two replicas to a single one, and wait until both vote and have its state."""
    for n in 1, 2:
        replicas.serve([n], *KEEP_SESSIONS)
    roles = ["follower", "follower", "leader"]
    replicas.until(lambda: sorted(it["role"] for it in replicas.status()["members"]) == roles)
    replicas.compare()


class Stored(Cluster):
    """A copy of the stored data. Its replicas get new addresses."""

    def __init__(self, folder: Path, release: str, size: int) -> None:
        super().__init__(folder, DURABLE, NEVER_ALONE, size=size)
        self.environment["CONCOORD_TEST_CLOCK"] = str(folder / "clock")
        self.release, self.recorded = release, recorded_by(release)

    def unpack(self) -> None:
        with tarfile.open(RELEASED / self.release / "data.tar.xz") as archive:
            # The files must keep their modes.
            archive.extraction_filter = lambda member, _: member
            archive.extractall(self.folder)
        # The replicas continue at the time of the writing. Otherwise today's date would decide
        # which timers are due.
        self.ahead_ms = self.recorded["written_ms"] - time.time_ns() // 1_000_000
        self.advance(0)
        # At their Unix sockets, the replicas would not need the stored key.
        self.environment["CONCOORD_FORCE_TLS"] = "1"

    def use_stored_python(self) -> None:
        if list(sys.version_info[:2]) != self.recorded["python"]:
            (site := self.folder / "site").mkdir()
            (site / "sitecustomize.py").write_text(CLAIM_VERSION.format(self.recorded["python"]))
            self.environment["PYTHONPATH"] = str(site)

    def restore_backup(self, *options: str, source: str = "backup") -> None:
        for data in self.folder.glob("[012]"):
            shutil.rmtree(data)
        self.addresses.clear()
        options = *KEEP_SESSIONS, "--no-pause-jobs", *options
        self.restore(self.folder / source, None, self.folder, *options)

    def await_raised_version(self) -> None:
        self.until(lambda: self.status()["version"] == VERSION)

    def advance(self, seconds: int) -> None:
        self.ahead_ms += seconds * 1000
        (self.folder / "clock.new").write_text(str(self.ahead_ms))
        (self.folder / "clock.new").replace(self.folder / "clock")

    def session(self) -> concoord.Session:
        session = concoord.Session(self.bootstrap)
        self.callback(session.close)
        return session

    def open_gateway(self) -> Gateway:
        return Gateway(self.gateway(), (self.folder / "writer.token").read_text())

    def unpickle(self, name: str):
        pickled = (self.folder / f"{name}.pickle").read_bytes()
        return pickle.loads(
            pickled.replace(self.recorded["boot"].encode(), self.bootstrap.encode())
        )

"""The files of a release, and the environment in which its tests find this build."""

from __future__ import annotations

import functools
import os
import shutil
import subprocess
import sys
from pathlib import Path

from long.released.builds import COMMITS
from long.released.old_suites import python_definitions, rust_definitions
from support.paths import ROOT

RELEASES = "2.0", "2.1", "2.2", "2.3"
PROCESSES = min(os.cpu_count() or 1, 8)

READERS = {".py": python_definitions.read, ".rs": rust_definitions.read}

PACKAGE_FOLDERS = "crates/concoord-python/python", "python"
"""The place of the Python package up to release 2.3, and its later place."""
OMITTED = [f":!{it}" for it in (*PACKAGE_FOLDERS, "fuzz", "*Cargo.toml", "rust-toolchain.toml")]


def extract(release: str, folder: Path) -> None:
    """Extract a release without its Python package and its manifests, so no test can run it."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    command = ["git", "archive", COMMITS[release], "--", ".", *OMITTED]
    archive = subprocess.check_output(command, cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)


class Tree:
    """The files of a release without its private tests, and the environment of the others."""

    def __init__(self, release: str, path: str) -> None:
        """Extract the release. Its tests find outside programs in `path`."""
        self.release = release
        self.folder = ROOT / "target/released" / f"tests-{release}"
        extract(release, self.folder)
        self.definitions = {suffix: read(self.folder) for suffix, read in READERS.items()}
        for each in self.definitions.values():
            each.drop_private()

        own = "CONCOORD_", "PYTEST_", "PYTHONPATH", "PYTHONDONTWRITEBYTECODE"
        self.environment = {key: it for key, it in os.environ.items() if not key.startswith(own)}
        self.environment["PATH"] = f"{sys.prefix}/bin:{path}:/usr/sbin:/sbin"
        self.environment["VIRTUAL_ENV"] = sys.prefix
        if release in ("2.0", "2.1", "2.2"):
            self.environment["CONCOORD_COMPAT"] = release

    @functools.cached_property
    def isolated(self) -> list[str]:
        """The words before a command that give it its own network; none without root."""
        words = [str(Path(__file__).with_name("isolated"))]
        return [] if self.run(*words, "true").returncode else words

    def run(self, *command: object, **variables: object) -> subprocess.CompletedProcess[str]:
        """Run a command in the folder. Its output also goes to the file `log` there."""
        environment = self.environment | {name: str(it) for name, it in variables.items()}
        words = list(map(str, command))
        # A pipe would also wait for processes that a test has left behind.
        with (self.folder / "log").open("a+", errors="replace") as log:
            start = log.tell()
            code = subprocess.call(
                words,
                cwd=self.folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
            log.seek(start)
            return subprocess.CompletedProcess(words, code, log.read())

    def output(self, *command: object, **variables: object) -> str:
        """Run a command that must succeed."""
        done = self.run(*command, **variables)
        assert done.returncode == 0, done.stdout
        return done.stdout

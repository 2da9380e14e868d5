"""Compiles Rust programs of a release with the libraries of this build.

It calls rustc itself. In another workspace, cargo would compile all libraries again.
"""

from __future__ import annotations

import functools
import json
import os
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Any

from support.paths import ROOT

import concoord

if TYPE_CHECKING:
    from long.released.old_suites.tree import Tree

BUILD = ROOT / "target/debug"


def compile_program(tree: Tree, source: str, name: str, *options: str) -> Path:
    """Compile a file of the release into its `target/debug`."""
    program = tree.folder / "target/debug" / name
    program.parent.mkdir(parents=True, exist_ok=True)
    command = ["rustc", source, "-o", program, "--cap-lints=allow", "-Cstrip=debuginfo"]
    tree.output(
        *command,
        *options,
        *library_options(),
        CARGO_BIN_EXE_concoord=BUILD / "concoord",
        CARGO_MANIFEST_DIR=tree.folder.joinpath(*Path(source).parts[:2]),
        CARGO_PKG_VERSION=concoord.__version__,
        CARGO_TARGET_TMPDIR=program.parent,
    )
    return program


@functools.cache
def library_options() -> list[str]:
    """Return the options of rustc for the crates that the tests of the command may use."""
    # The command of `scripts/test build`, so it compiles nothing.
    built = _cargo("build", "--workspace", "--lib", "--bins", "--tests", "--message-format=json")
    artifacts = [each for each in built if each["reason"] == "compiler-artifact"]
    # Build scripts have their own copies of some libraries. Prefer those that the command links.
    listing = ["rustc", "-Zls=root", BUILD / "libconcoord_cli.rlib"]
    linked = subprocess.check_output(listing, env={**os.environ, "RUSTC_BOOTSTRAP": "1"}, text=True)
    stems = {f"lib{word}" for word in linked.split()}
    artifacts.sort(key=lambda each: any(Path(it).stem in stems for it in each["filenames"]))
    files = {
        each["package_id"]: file
        for each in artifacts
        for file in each["filenames"]
        if file.endswith(".rlib")
    }
    (metadata,) = _cargo("metadata", "--format-version=1", "--filter-platform=host-tuple")
    (command,) = (it for it in metadata["resolve"]["nodes"] if "/concoord-cli#" in it["id"])
    crates = [f"--extern={each['name']}={files[each['pkg']]}" for each in command["deps"]]
    # Cargo builds each library in a folder of its own, where rustc finds the indirect dependencies.
    folders = {Path(file).parent for each in artifacts for file in each["filenames"]}
    return ["--edition=2024", *(f"-Ldependency={it}" for it in sorted(folders)), *crates]


def _cargo(*words: str) -> list[Any]:
    environment = {"PYO3_PYTHON": str(ROOT / ".venv/bin/python"), **os.environ}
    output = subprocess.check_output(["cargo", *words], cwd=ROOT, env=environment)
    return list(map(json.loads, output.splitlines()))

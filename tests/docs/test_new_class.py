"""Adds a built-in class to a copy of the repository, as `CONTRIBUTING.md` describes."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest
from support.paths import ROOT

if TYPE_CHECKING:
    from pathlib import Path

TARGET = ROOT / "target"

IMPLEMENTATION = """
//! The highest of some numbers.

use concoord_protocol::interface::Interface;
use concoord_protocol::value::{Exception, Value};
use serde::{Deserialize, Serialize};

use super::interface_of;
use crate::object::{BoundCall, Context, Object, Output, Reply};

/// The highest number so far.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HighScore(i64);

impl Object for HighScore {
    fn interface(&self) -> &'static Interface {
        interface_of("concoord.object.highscore.HighScore")
    }

    fn call(&mut self, call: &BoundCall<'_>, _: &mut Context<'_>) -> Result<Reply, Exception> {
        if call.method() != "submit" {
            return Err(call.not_implemented());
        }
        let score = i64::try_from(call.int(0)?.unwrap_or_default())
            .map_err(|_| Exception::builtin("OverflowError", "a score has 64 bits"))?;
        let is_best = score > self.0;
        if is_best {
            self.0 = score;
        }
        Ok(Reply::Value(Value::Bool(is_best)))
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        match call.method() {
            "best" => Ok(Output::Value(Value::Int(self.0))),
            _ => Err(call.not_implemented()),
        }
    }

    fn sends_changes(&self) -> bool {
        false
    }
}
"""

DECLARATION = '''
class HighScore:
    """The highest of some numbers."""

    @_call
    def submit(self, score: int) -> bool:
        """Return whether the score is the highest so far."""
    @_read
    def best(self) -> int:
        """Return the highest score."""
'''

# Python runs this program, and mypy checks it. Mypy reports an `ignore` that is not needed.
PROGRAM = """
import asyncio
import importlib
import pickle

import pytest
from typing_extensions import assert_type

from concoord import aio
from concoord.object import HighScore as LocalHighScore
from concoord.proxy import HighScore
from concoord.testing import Cluster


async def awaited(bootstrap: str) -> None:
    scores = aio.HighScore(bootstrap)
    async with scores:
        assert assert_type(await scores.submit(9), bool)
        assert assert_type(await scores.best(), int) == 9


local = LocalHighScore()
assert assert_type(local.submit(3), bool)
assert pickle.loads(pickle.dumps(local)).best() == 3

with Cluster(2, "concoord.object.highscore.HighScore") as cluster:
    with HighScore(cluster.address) as scores:
        assert [assert_type(scores.submit(score), bool) for score in (7, 5)] == [True, False]
        asyncio.run(awaited(cluster.address))
        assert assert_type(scores.best(), int) == 9
        assert pickle.loads(pickle.dumps(scores)).best() == 9
        with pytest.raises(TypeError):
            scores.submit("10")  # type: ignore[arg-type]

assert importlib.import_module("concoord.object.highscore").HighScore is LocalHighScore
assert importlib.import_module("concoord.proxy.highscore").HighScore is HighScore
"""


def run(folder: Path, *command: str | Path, **variables: str) -> str:
    environment = {"PYO3_PYTHON": sys.executable, **os.environ, **variables}
    ended = subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True)
    assert ended.returncode == 0, ended.stdout
    return ended.stdout


def replace(file: Path, old: str, new: str) -> None:
    text = file.read_text()
    assert text.count(old) == 1, (file, old)
    file.write_text(text.replace(old, new))


def copy_repository() -> Path:
    """Copy the files that Git does not ignore to a new repository, and stage them."""
    # The same path each time, so that cargo builds only what has changed.
    copy = TARGET / "new-class"
    shutil.rmtree(copy, ignore_errors=True)
    for name in run(ROOT, "git", "ls-files", "-co", "--exclude-standard").splitlines():
        (copy / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / name, copy / name, follow_symlinks=False)
    # The file of the extension has no hash in its name, and must not replace the real one.
    replace(copy / "crates/concoord-python/Cargo.toml", '"_concoord"', '"new_class"')
    run(copy, "git", "init", "--quiet")
    run(copy, "git", "add", "--all")
    return copy


def add_class(copy: Path) -> None:
    (copy / "crates/concoord-core/src/builtin/highscore.rs").write_text(IMPLEMENTATION)
    registry = copy / "crates/concoord-core/src/builtin.rs"
    replace(registry, "pub mod lock;", "pub mod highscore;\npub mod lock;")
    entry = ".with_built_in(Version::V2, highscore::HighScore::default)"
    replace(registry, "Classes::empty()", f"Classes::empty(){entry}")
    with (copy / "crates/concoord-protocol/src/builtin/built_in.pyi").open("a") as declarations:
        declarations.write(DECLARATION)


def build(copy: Path) -> Path:
    """Build the extension of the copy. Return the folder that contains its package."""
    # Cargo does not distinguish the copy from the original in a shared target folder. With another
    # setting, these crates and all that depend on them get files of their own.
    crates = ("concoord-protocol", "concoord-core", "concoord-python")
    settings = [f"--config=profile.dev.package.{crate}.codegen-units=18" for crate in crates]
    run(copy, "cargo", "build", "--workspace", "--lib", "--target-dir", TARGET, *settings)
    library = "libnew_class.dylib" if sys.platform == "darwin" else "libnew_class.so"
    python = copy / "python"
    shutil.copy(TARGET / "debug" / library, python / "concoord/_concoord.abi3.so")
    return python


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_three_files_add_a_class_with_its_types(tmp_path: Path) -> None:
    copy = copy_repository()
    add_class(copy)
    python = build(copy)
    changed = run(copy, "git", "ls-files", "--modified", "--others", "--exclude-standard")
    assert sorted(changed.splitlines()) == [
        "crates/concoord-core/src/builtin.rs",
        "crates/concoord-core/src/builtin/highscore.rs",
        "crates/concoord-protocol/src/builtin/built_in.pyi",
    ]
    (tmp_path / "program.py").write_text(PROGRAM)
    run(tmp_path, sys.executable, "program.py", PYTHONPATH=str(python))
    run(tmp_path, sys.executable, "-m", "mypy", "--strict", "program.py", PYTHONPATH=str(python))

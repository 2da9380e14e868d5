"""The steps `lint-*` of `scripts/test` find a new file by themselves, and fail if it is bad."""

import os
import shutil
import subprocess
import tomllib

import pytest
from support.paths import ROOT

pytestmark = pytest.mark.heavy

EXCLUSIONS = "scripts/lint-exclusions.toml"
CONSOLE = "crates/concoord-gateway/console"

WORKFLOW = """\
name: new
on: issues
permissions: {}
jobs:
  greet:
    runs-on: ubuntu-26.04
    steps:
      - run: echo "${{ %s }}"
"""
IMPORTER = """\
import { duration } from "./format.js";

/** @param {number} seconds */
export const shout = (seconds) => duration(seconds).%s();
"""

# A linter, a new file, its faulty text, and a part of the linter's complaint.
FAULTS = [
    ("oxlint", f"{CONSOLE}/new.js", "debugger;\n", "no-debugger"),
    ("oxlint", "examples/new/client.ts", "export const same = 1 == Date.now();\n", "eqeqeq"),
    ("tsc", f"{CONSOLE}/new.js", IMPORTER % "toFixed", "'toFixed' does not exist"),
    ("shellcheck", "tools/by-name.sh", "# shellcheck shell=bash\nls $1\n", "SC2086"),
    ("shellcheck", "tools/by-shebang", "#!/usr/bin/env bash\nls $1\n", "SC2086"),
    ("actionlint", ".github/workflows/new.yml", WORKFLOW % "github.absent", '"absent"'),
    (
        "zizmor",
        ".github/workflows/new.yaml",
        WORKFLOW % "github.event.issue.title",
        "template-injection",
    ),
]
REASONS = {"actionlint": "has neither actionlint nor micromamba"}
"""In CI, a skip fails the run if its reason begins with "needs"."""


@pytest.fixture
def checkout(tmp_path):
    """A copy of the scripts, the settings and the excluded files, without Git's history."""
    exclusions = tomllib.loads((ROOT / EXCLUSIONS).read_text())
    excluded = [path for paths in exclusions.values() for path in paths]
    scripts = ["scripts/test", "scripts/lib/lint.py", *ROOT.glob("scripts/lib/*.sh")]
    settings = [EXCLUSIONS, ".gitignore", ".oxlintrc.json", *ROOT.glob(".github/*.y*ml")]
    for path in [*excluded, *scripts, *settings, *ROOT.glob(f"{CONSOLE}/*.js")]:
        copy = tmp_path / (ROOT / path).relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, copy)
    # The copy uses the linters of this checkout, and must install nothing.
    (tmp_path / ".venv").symlink_to(ROOT / ".venv")
    write(tmp_path / "scripts/setup", "#!/bin/sh\n").chmod(0o755)
    return tmp_path


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def run_step(checkout, linter):
    if not shutil.which(linter, path=f"{ROOT}/.venv/bin{os.pathsep}{os.environ['PATH']}"):
        pytest.skip(REASONS.get(linter, f"needs {linter}"))
    command = [checkout / "scripts/test", f"lint-{linter}"]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


@pytest.mark.parametrize(
    ("linter", "path", "text", "complaint"), FAULTS, ids=[f"{it[0]}-{it[1]}" for it in FAULTS]
)
def test_bad_new_file_fails_its_step(checkout, linter, path, text, complaint):
    write(checkout / path, text)
    done = run_step(checkout, linter)
    assert complaint in done.stdout
    assert path in done.stdout
    assert f"lint-{linter} failed" in done.stdout
    assert done.returncode == 1


def test_new_file_inherits_no_type_errors_from_an_excluded_import(checkout):
    write(checkout / CONSOLE / "new.js", IMPORTER % "toUpperCase")
    old = checkout / CONSOLE / "format.js"
    write(old, old.read_text() + "\nMath.round('text');\n")
    write(checkout / EXCLUSIONS, exclusions_with("tsc", f"{CONSOLE}/format.js"))
    done = run_step(checkout, "tsc")
    assert done.returncode == 0, done.stdout


def test_file_that_git_ignores_is_not_checked(checkout):
    write(checkout / "target/generated.js", "debugger;\n")
    done = run_step(checkout, "oxlint")
    assert done.returncode == 0, done.stdout


def test_exclusion_of_a_missing_file_fails(checkout):
    write(checkout / EXCLUSIONS, exclusions_with("oxlint", "gone.js"))
    done = run_step(checkout, "oxlint")
    assert "stale entries for oxlint. Remove them: gone.js" in done.stdout
    assert done.returncode == 1


def exclusions_with(linter, path):
    listed = tomllib.loads((ROOT / EXCLUSIONS).read_text()).get(linter, [])
    return f"{linter} = {[*listed, path]}"

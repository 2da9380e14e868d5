"""How `scripts/test` goes on after a failed step. All steps here are toys."""

import os
import shutil
import signal
import subprocess

import pytest
from support.paths import ROOT

PREAMBLE = """
set -euo pipefail
source scripts/lib/steps.sh
needs_of() {
    case $1 in
        package) echo build ;;
        tests) echo install package ;;
    esac
}
"""

STAND_IN = """#!/bin/sh
case "${0##*/} $*" in "$FAILING"*) exit 1 ;; esac
"""
"""A program that fails if its command line begins with the variable `FAILING`."""


def run(script):
    return subprocess.run(
        ["bash", "-c", f"{PREAMBLE}{script}\nsummary"],
        cwd=ROOT,
        # A run in the background of a shell ignores Ctrl-C, and bash could then not trap it.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        capture_output=True,
        text=True,
        check=False,
    )


def listed(done, heading):
    """Return the steps under a heading of the summary, each with its text."""
    lines = done.stdout.partition(f"\n{heading}")[2].partition("\n\n")[0].splitlines()[1:]
    return dict(line.split(maxsplit=1) for line in lines)


def test_run_without_a_failure_ends_with_0():
    done = run("step build true; step package true; step tests true")
    assert (done.returncode, done.stdout.splitlines()[-1]) == (0, "All good.")


def test_independent_steps_run_after_a_failure_and_the_summary_lists_all_failures(tmp_path):
    done = run(f"""
        checks() {{ step lint false; step types touch {tmp_path}/types; }}
        in_background checks
        step build false
        step spelling touch {tmp_path}/spelling
        await_background
    """)
    assert sorted(os.listdir(tmp_path)) == ["spelling", "types"]
    assert listed(done, "Failed") == {"build": "scripts/test build", "lint": "scripts/test lint"}
    assert done.returncode == 1
    assert "All good" not in done.stdout


def test_summary_ends_with_the_tests_that_failed():
    done = run("""
        print_and_fail() { printf '%s\\n' "$@" >>"$notes/output"; false; }
        step rust print_and_fail 'test a::good ... ok <0.1s>' 'test a::bad ... FAILED <0.2s>'
        step pytest print_and_fail 'ERROR  log:a.py:1 text' 'FAILED b.py::test_c - assert 0'
    """)
    assert done.stdout.endswith("failed:\n  a::bad\n  b.py::test_c - assert 0\n")


def test_steps_that_need_a_failed_step_are_listed_as_not_run(tmp_path):
    done = run(f"step build false; step package touch {tmp_path}/a; step tests touch {tmp_path}/b")
    assert not os.listdir(tmp_path)
    assert listed(done, "Not run") == {"package": "needs build", "tests": "needs package"}
    assert listed(done, "Failed") == {"build": "scripts/test build"}


def test_failed_command_between_steps_in_the_background_fails_the_run():
    done = run("""
        selected=(tests)
        install() { false; }
        in_background install
        await_background
        step tests true
    """)
    assert listed(done, "Not run") == {"tests": "needs install"}
    assert (done.returncode, listed(done, "Failed")) == (1, {"install": "scripts/test tests"})


def test_ctrl_c_ends_the_run_although_the_step_turns_it_into_an_exit_code(tmp_path):
    done = run(f"step build sh -c 'kill -INT $PPID; exit 2'; step lint touch {tmp_path}/lint")
    assert (done.returncode, os.listdir(tmp_path)) == (130, [])


@pytest.mark.parametrize(
    ("failing", "is_recorded"),
    [("cargo clippy", False), ("cargo build", False), ("ruff check", True)],
)
def test_make_check_records_rust_as_passed_only_if_all_its_steps_have_passed(
    tmp_path, failing, is_recorded
):
    for folder in "scripts/lib", ".venv/bin", "target":
        (tmp_path / folder).mkdir(parents=True)
    for script in "test", "lib/steps.sh", "lib/environment.sh":
        shutil.copy(ROOT / "scripts" / script, tmp_path / "scripts" / script)
    programs = "cargo", "git", "mypy", "pytest", "python", "ruff", "rustc", "typos"
    scripts = "scripts/setup", "scripts/lib/install-package"
    for path in *scripts, *(f".venv/bin/{name}" for name in programs):
        (tmp_path / path).write_text(STAND_IN)
        (tmp_path / path).chmod(0o755)

    done = subprocess.run(
        ["bash", tmp_path / "scripts/test", "--quick"],
        env={**os.environ, "FAILING": failing},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert listed(done, "Failed"), done.stderr
    assert (tmp_path / "target/rust-checks-passed").exists() == is_recorded

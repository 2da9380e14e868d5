"""Builds and installs the programs of a load, unless its options name them."""

import inspect
import json
import os
import shutil
import subprocess
import sys
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from support.paths import ROOT

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
VENV = ROOT / ".venv/bin"


def path(text: str) -> Path:
    """Parse an option. The processes run in other folders."""
    return Path(text).absolute()


PYTHON = {"type": path, "help": "with the package of --program; default: the one beside it"}
"""The option `--python`, for workers and clients."""


class Build(NamedTuple):
    """The command `concoord`, and a Python with the package of the same revision."""

    name: str
    program: Path
    python: Path
    options: tuple[str, ...] = ()
    """Further options of its replicas."""

    def without_history(self) -> "Build":
        """Return the same build with its history off."""
        return self._replace(name="without history", options=("--history", "0"))

    def calling(self, function: Callable, *arguments: object) -> list[object]:
        """Return the command that calls a function of a load in this Python."""
        folders = [str(ROOT / it) for it in ("benches", "benches/programs", "tests")]
        call = f"{function.__name__}{arguments}"
        call = f"asyncio.run({call})" if inspect.iscoroutinefunction(function) else call
        imports = f"import asyncio, sys; sys.path += {folders}; from {function.__module__} import *"
        return [self.python, "-c", f"{imports}; {call}"]


def package(program: Path | None, python: Path | None = None, name: str = "ConCoord") -> Build:
    """Return the build of a program. Without one, install a release build into `.venv`."""
    if program is None:
        setup("build")
        develop = VENV / "maturin", "develop", "--profile=release"
        install("env", f"VIRTUAL_ENV={VENV.parent}", *develop)
        program = VENV / "concoord"
    beside = program.with_name("python")
    return Build(name, program, python or (beside if beside.exists() else VENV / "python"))


def importable_package(options: Namespace) -> Build:
    """Like `package`, for a load that imports `concoord`. It restarts in the Python that has it."""
    build = package(options.program, options.python)
    if options.program is None or not Path(sys.executable).parent.samefile(build.python.parent):
        restart_in(build.python, f"--program={build.program}")
    return build


def restart_in(python: Path, *more: str) -> None:
    """Replace this process by the same command in another Python."""
    os.execv(python, [python, *sys.argv, *more])  # noqa: S606 - needs no shell


def command() -> Path:
    """Build the program without the Python package."""
    install("cargo", "build", "--release", "--package", "concoord-cli")
    return TARGET / "release/concoord"


def revision(name: str, wanted: str | None, program: Path | None = None) -> Build:
    """Build a revision, or with None this checkout, beside the others. A given program is kept."""
    if program is not None:
        return package(program, name=name)
    git = "git", "-C", ROOT
    commit = wanted and output(*git, "rev-parse", "--verify", f"{wanted}^{{commit}}")
    program = TARGET / "revisions" / (commit or "now")
    tree, venv = program.with_suffix(".tree") if commit else ROOT, program.with_suffix(".venv")
    build = Build(name, program, venv / "bin/python")
    if commit and program.exists() and build.python.exists():
        return build
    if not tree.exists():
        output(*git, "worktree", "prune")
        output(*git, "worktree", "add", "--detach", tree, commit)
    # All revisions share one target folder, so that dependencies are built once. Remove our own
    # crates first: Cargo would mistake those of another revision for current ones.
    workspace = json.loads(output("cargo", "metadata", "--no-deps", "--format-version=1", cwd=tree))
    ours = [f"--package={crate['name']}" for crate in workspace["packages"]]
    install("cargo", "clean", "--release", *ours, folder=tree)
    install("cargo", "build", "--release", "--bin", "concoord", folder=tree)
    program.parent.mkdir(exist_ok=True)
    shutil.copy2(TARGET / "release/concoord", program)
    install(sys.executable, "-m", "venv", "--clear", venv)
    pip = build.python, "-m", "pip"
    install("env", "MATURIN_PEP517_ARGS=--profile=release", *pip, "install", "--quiet", tree)
    return build


def generator() -> Path:
    """Build `benches/compare`, which has the Rust clients of the other systems."""
    find(os.environ.get("PROTOC", "protoc"))
    target = TARGET / "compare"
    install("cargo", "build", "--release", "--target-dir", target, folder=ROOT / "benches/compare")
    return target / "release/compare"


def etcd() -> Path:
    """Install etcd 3.5."""
    setup("etcd")
    return ROOT / "target/etcd/bin/etcd"


def find(entry: str) -> Path:
    """Return a program or file of `bench.apt`. If it is missing, install that list."""

    def found() -> Path | str | None:
        is_pattern = entry.startswith("/")
        return max(Path("/").glob(entry[1:]), default=None) if is_pattern else shutil.which(entry)

    if not found():
        setup("bench")
    return Path(found() or sys.exit(f"this needs {entry}: see scripts/requirements/bench.apt"))


def setup(name: str) -> None:
    """Install a list of requirements."""
    install(ROOT / "scripts/setup", name)


def install(*words: str | Path, folder: Path = ROOT) -> None:
    """Run a command whose output is no part of the report."""
    environment = {**os.environ, "CARGO_TARGET_DIR": str(TARGET)}
    # `scripts/lib/environment.sh` sets this variable for tests, but users build without it.
    environment.pop("AWS_LC_SYS_NO_JITTER_ENTROPY", None)
    subprocess.run(words, stdout=sys.stderr, check=True, cwd=folder, env=environment)


def output(*words: object, **options: Any) -> str:
    """Run a command that must succeed."""
    done = subprocess.run(
        [*map(str, words)], capture_output=True, text=True, check=False, **options
    )
    if done.returncode:
        sys.exit(f"{' '.join(done.args)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()

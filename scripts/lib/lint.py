"""Runs a linter on all files of its kind below the current folder, as in `lint.py shellcheck`.

The files are found by pattern, so a new file is checked without being named anywhere.
scripts/lint-exclusions.toml lists the files that a linter omits.
"""

import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

EXCLUSIONS = Path("scripts/lint-exclusions.toml")
CONSOLE = Path("crates/concoord-gateway/console")
WORKFLOWS = Path(".github/workflows")

JAVASCRIPT_SUFFIXES = {".js", ".cjs", ".mjs", ".jsx"}
TYPESCRIPT_SUFFIXES = {".ts", ".cts", ".mts", ".tsx"}
SHELL_SHEBANG = re.compile(rb"#!.*\b(sh|bash|dash|ksh)\b")


class Files(NamedTuple):
    """The files of a linter's kind."""

    checked: list[Path]
    excluded: list[Path]


class Linter(NamedTuple):
    """Which files a linter takes, and how it runs. `run` returns the exit code."""

    takes: Callable[[Path], bool]
    run: Callable[[Files], int]


def main() -> None:
    """Exit with 0 if the linter finds nothing, and none of its exclusions is stale."""
    if len(sys.argv) != 2 or sys.argv[1] not in LINTERS:
        sys.exit(f"usage: lint.py {'|'.join(LINTERS)}")
    name = sys.argv[1]
    linter = LINTERS[name]
    exclusions = tomllib.loads(EXCLUSIONS.read_text())
    if unknown := exclusions.keys() - LINTERS.keys():
        sys.exit(f"{EXCLUSIONS} names unknown linters: {', '.join(sorted(unknown))}")
    found = {path for path in _source_files() if linter.takes(path)}
    excluded = {Path(path) for path in exclusions.get(name, [])}
    if stale := excluded - found:
        paths = ", ".join(sorted(map(str, stale)))
        sys.exit(f"{EXCLUSIONS} has stale entries for {name}. Remove them: {paths}")
    files = Files(checked=sorted(found - excluded), excluded=sorted(excluded))
    print(f"{len(files.checked)} files to check, {len(files.excluded)} excluded", flush=True)
    if files.checked:
        sys.exit(linter.run(files))


def _source_files() -> list[Path]:
    """Return all files that Git would not ignore, whether or not they are committed."""
    # With an empty repository, this also works in a copy of the source without its history.
    with tempfile.TemporaryDirectory() as empty:
        git = ["git", f"--git-dir={empty}", "--work-tree=."]
        subprocess.run([*git, "init", "--quiet"], check=True)
        listing = [*git, "ls-files", "-z", "--others", "--exclude-standard"]
        names = subprocess.check_output(listing, text=True).split("\0")
    return [path for path in map(Path, names) if path.is_file() and not path.is_symlink()]


def _is_script(path: Path) -> bool:
    return path.suffix in JAVASCRIPT_SUFFIXES | TYPESCRIPT_SUFFIXES


def _is_of_console(path: Path) -> bool:
    return path.suffix in JAVASCRIPT_SUFFIXES and path.is_relative_to(CONSOLE)


def _is_shell(path: Path) -> bool:
    if path.suffix in {".sh", ".bash"}:
        return True
    with path.open("rb") as file:
        return SHELL_SHEBANG.match(file.readline(200)) is not None


def _is_workflow(path: Path) -> bool:
    return path.suffix in {".yml", ".yaml"} and path.parent == WORKFLOWS


def _command(*words: str) -> Callable[[Files], int]:
    return lambda files: subprocess.call([*words, *files.checked])


def _check_types(files: Files) -> int:
    """Run tsc on a copy of the console, in which a comment silences each excluded file.

    Otherwise tsc would also report the errors of an excluded file that a checked file imports.
    """
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder)
        for path in files.checked + files.excluded:
            comment = b"// @ts-nocheck\n" if path in files.excluded else b""
            (copy / path).parent.mkdir(parents=True, exist_ok=True)
            (copy / path).write_bytes(comment + path.read_bytes())
        # With this file and `nodenext`, an import needs its suffix, as in a browser.
        (copy / "package.json").write_text('{"type": "module"}')
        checks = ["--noEmit", "--allowJs", "--checkJs", "--strict"]
        language = ["--module", "nodenext", "--target", "esnext", "--lib", "esnext,dom"]
        command = ["tsc", *checks, *language, *map(str, files.checked)]
        return subprocess.call(command, cwd=copy)


LINTERS = {
    "oxlint": Linter(_is_script, _command("oxlint", "--deny-warnings")),
    "tsc": Linter(_is_of_console, _check_types),
    "shellcheck": Linter(_is_shell, _command("shellcheck", "--external-sources")),
    "actionlint": Linter(
        _is_workflow, _command("actionlint", "-config-file", ".github/actionlint.yaml")
    ),
    "zizmor": Linter(
        _is_workflow,
        _command("zizmor", "--offline", "--strict-collection", "--config", ".github/zizmor.yml"),
    ),
}

if __name__ == "__main__":
    main()

"""Prints the licences and notices of the crates that the Python extension links.

maturin copies each file named `LICENSE*` in the root into the wheel:

    python3 scripts/lib/notices.py >LICENSE-THIRD-PARTY
"""

import json
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
NOTICE_NAME = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
INTRODUCTION = """\
ConCoord contains the standard library of Rust, and the crates below. Each text follows the crates
that come with it. The standard library, and the crates without a text, are used under the Apache
License 2.0, which is in the file LICENSE."""


def cargo(*arguments: str) -> str:
    """Return the output of cargo."""
    command = ["cargo", *arguments, "--locked"]
    return subprocess.check_output(command, cwd=ROOT, encoding="utf-8")


def linked_crates() -> list[dict]:
    """Return the metadata of other projects' crates in the extension for this kind of machine."""
    tree = cargo(
        "tree", "--package=concoord-python", "--edges=normal,no-proc-macro", "--prefix=none"
    )
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    crates = json.loads(cargo("metadata", "--format-version=1"))["packages"]
    return [it for it in crates if it["source"] and (it["name"], f"v{it['version']}") in linked]


def texts(crate: dict) -> list[str]:
    """Return the licences and notices of a crate, also those of code that it bundles."""
    files = sorted(Path(crate["manifest_path"]).parent.rglob("*"))
    files = [it for it in files if NOTICE_NAME.match(it.name) and it.is_file()]
    if not files and not re.fullmatch(r"(MIT( OR |/))?Apache-2.0(( OR |/)MIT)?", crate["license"]):
        sys.exit(f"{crate['name']} has no text for its licence, {crate['license']}")
    return [file.read_text("utf-8", "replace").strip() for file in files]


def notices(crates: list[dict]) -> str:
    """Return each distinct text once, after the crates that have it."""
    owners: dict[str, dict[str, None]] = {}
    for crate in crates:
        title = f"{crate['name']} {crate['version']} ({crate['license']})"
        for text in texts(crate) or ["These crates come without a text."]:
            owners.setdefault(text, {})[title] = None
    sections = ["\n".join([*titles, "", text]) for text, titles in owners.items()]
    return f"\n\n{'=' * 100}\n".join([INTRODUCTION, *sections]) + "\n"


if __name__ == "__main__":
    sys.stdout.buffer.write(notices(linked_crates()).encode())

"""Publishes the crates that crates.io lacks in this version, each after its dependencies.

`cargo publish --workspace` stops at the registry's limit for new crates, and can't continue. This
script waits at the limit, and may be run again. It builds nothing: `scripts/release` has done that.
"""

import graphlib
import json
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAUSE_S = 600
"""After five new crates, crates.io accepts one in ten minutes."""


def cargo(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run cargo, and return its output."""
    command = ["cargo", *arguments, "--locked"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, encoding="utf-8", check=False)


def in_order(crates: list[dict]) -> list[str]:
    """Return the names of the crates to publish, dependencies first."""
    # Cargo omits a development dependency without a version from the published crate.
    needs = {
        crate["name"]: [it["name"] for it in crate["dependencies"] if it["req"] != "*"]
        for crate in crates
        if crate["publish"] != []
    }
    return [name for name in graphlib.TopologicalSorter(needs).static_order() if name in needs]


def publish(name: str) -> None:
    """Publish one crate, unless the registry has it."""
    while (ran := cargo("publish", "--no-verify", "--package", name)).returncode:
        if "already exists" in ran.stderr:
            break
        if "429 Too Many Requests" not in ran.stderr:
            sys.exit(ran.stderr)
        print(f"{name} waits {PAUSE_S} s for the limit of crates.io", flush=True)
        time.sleep(PAUSE_S)
    print(f"{name} is published", flush=True)


if __name__ == "__main__":
    metadata = cargo("metadata", "--format-version=1", "--no-deps")
    if metadata.returncode:
        sys.exit(metadata.stderr)
    for name in in_order(json.loads(metadata.stdout)["packages"]):
        publish(name)

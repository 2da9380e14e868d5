"""Runs the model checker spin. Each property of a model is a variable that the model asserts."""

import re
import shutil
import subprocess
from pathlib import Path

from support.needs import require

# `MEMLIM` is in MB.
COMPILER_OPTIONS = ["-O1", "-w", "-DSAFETY", "-DNOREDUCE", "-DMEMLIM=2000"]


def violated_property(
    model: Path, folder: Path, *switches: str, breadth_first: bool = True
) -> str | None:
    """Search the model. Return `None` if the search was complete and all properties hold.

    A breadth-first search finds the shortest counterexample, but needs more memory.
    """
    require("spin")

    def run(*command: str) -> str:
        return subprocess.check_output(command, cwd=folder, text=True)

    shutil.copy(model, folder)
    spin = ["spin", *(f"-D{switch}" for switch in switches)]
    run(*spin, "-a", model.name)
    run("cc", *COMPILER_OPTIONS, *(["-DBFS"] if breadth_first else []), "-o", "pan", "pan.c")
    output = run("./pan", "-n", "-w24")
    print("", *switches, *re.findall(r"\d+ states, stored|elapsed time .*", output), sep=" | ")
    if violation := re.search(r"assertion violated (\w+)", output):
        path = run(*spin, "-t", "-T", model.name)
        print(path.partition("spin:")[0])
        return violation[1]
    assert "errors: 0" in output, output
    assert not re.search("not completed|too small|MEMLIM|out of memory", output), output
    return None

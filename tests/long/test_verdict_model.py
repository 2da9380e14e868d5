"""Checks the model of verdicts, `verdicts.pml`, with the model checker spin.

The comment at the top of that file explains its properties and switches.
"""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from support.needs import require

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

MODEL = Path(__file__).with_name("verdicts.pml")

# A breadth-first search finds the shortest counterexample. `MEMLIM` is in MB.
COMPILER_OPTIONS = ["-O1", "-w", "-DBFS", "-DSAFETY", "-DNOREDUCE", "-DMEMLIM=2000"]

ALL_PROPERTIES = ["FAULTS=1"]
LOSSES = ["FAULTS=2", "ONLY_LOSSES"]


def violated_property(folder: Path, *switches: str) -> str | None:
    """Search the model. Return `None` if the search was complete and all properties hold."""
    require("spin")

    def run(*command: str) -> str:
        return subprocess.check_output(command, cwd=folder, text=True)

    shutil.copy(MODEL, folder)
    spin = ["spin", *(f"-D{switch}" for switch in switches)]
    run(*spin, "-a", MODEL.name)
    run("cc", *COMPILER_OPTIONS, "-o", "pan", "pan.c")
    output = run("./pan", "-n", "-w24")
    print("", *switches, *re.findall(r"\d+ states, stored|elapsed time .*", output), sep=" | ")
    if violation := re.search(r"assertion violated (\w+)", output):
        path = run(*spin, "-t", "-T", MODEL.name)
        print(path.partition("spin:")[0])
        return violation[1]
    assert "errors: 0" in output, output
    assert not re.search("not completed|too small|MEMLIM|out of memory", output), output
    return None


def test_old_rules_lose_a_quick_call_that_cold_workers_must_load(tmp_path: Path) -> None:
    assert violated_property(tmp_path, *LOSSES, "QUICK_CALL", "OLD_RULES") == "loss_is_excused"


def test_present_rules_keep_a_quick_call(tmp_path: Path) -> None:
    assert violated_property(tmp_path, "FAULTS=2", "QUICK_CALL") is None


@pytest.mark.parametrize("search", [ALL_PROPERTIES, LOSSES], ids=["all", "losses"])
def test_properties_hold_with_the_present_rules(tmp_path: Path, search: list[str]) -> None:
    assert violated_property(tmp_path, *search) is None


@pytest.mark.parametrize(
    ("switch", "search", "expected"),
    [
        ("ABSTAINER_RUNS", LOSSES, "answer_stays"),
        ("FORGETS_ANSWER", LOSSES, "answer_stays"),
        ("FORGETS_PENALTY", LOSSES, "loss_is_excused"),
        ("NO_RETRY", LOSSES, "loss_is_excused"),
        ("NO_PAUSE", LOSSES, "repair_keeps_knowledge"),
        ("NO_ABSTENTION", ALL_PROPERTIES, "ends_settled"),
    ],
)
def test_broken_rule_is_found(
    tmp_path: Path, switch: str, search: list[str], expected: str
) -> None:
    assert violated_property(tmp_path, *search, switch) == expected

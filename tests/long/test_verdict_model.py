"""Checks the model of verdicts, `verdicts.pml`, with the model checker spin.

The comment at the top of that file explains its properties and switches.
"""

from pathlib import Path

import pytest
from support.spin import violated_property

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

MODEL = Path(__file__).with_name("verdicts.pml")

ALL_PROPERTIES = ["FAULTS=1"]
LOSSES = ["FAULTS=2", "ONLY_LOSSES"]


def test_old_rules_lose_a_quick_call_that_cold_workers_must_load(tmp_path: Path) -> None:
    assert (
        violated_property(MODEL, tmp_path, *LOSSES, "QUICK_CALL", "OLD_RULES") == "loss_is_excused"
    )


def test_present_rules_keep_a_quick_call(tmp_path: Path) -> None:
    assert violated_property(MODEL, tmp_path, "FAULTS=2", "QUICK_CALL") is None


@pytest.mark.parametrize("search", [ALL_PROPERTIES, LOSSES], ids=["all", "losses"])
def test_properties_hold_with_the_present_rules(tmp_path: Path, search: list[str]) -> None:
    assert violated_property(MODEL, tmp_path, *search) is None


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
    assert violated_property(MODEL, tmp_path, *search, switch) == expected

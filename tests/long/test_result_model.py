"""Checks the model of methods that run at the leader, `results.pml`, with the model checker spin.

The comment at the top of that file explains its properties and switches.
"""

from pathlib import Path

import pytest
from support.spin import violated_property

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

MODEL = Path(__file__).with_name("results.pml")


@pytest.mark.parametrize("search", ["FAULTS=1", "FAULTS=2 NO_READ"])
def test_properties_hold(tmp_path, search):
    assert violated_property(MODEL, tmp_path, *search.split(), breadth_first=False) is None


@pytest.mark.parametrize(
    ("switch", "expected"),
    [
        ("IGNORES_GENERATION", "is_serial"),
        ("IGNORES_NUMBER", "is_serial"),
        ("RESTORE_KEEPS_GENERATION", "is_serial"),
        ("TRUSTS_NEW", "call_is_allowed"),
        ("TRUSTS_SESSION", "call_is_allowed"),
        ("TRUSTS_GUARD", "call_is_allowed"),
        ("CALLS_OVERTAKE_ENDS", "call_sees_ends"),
        ("RUNS_BEHIND_THE_LOG", "call_sees_ends"),
        ("TERM_KEEPS_GENERATION", "call_sees_ends"),
        ("READ_WITHOUT_INDEX", "read_is_right"),
        ("READ_OVERTAKES_END", "read_is_right"),
        ("FOLLOWER_OVERTAKES_END", "read_is_right"),
        ("DEPOSED_KEEPS_CHANGES", "read_is_right"),
        ("READ_IGNORES_RESULT", "read_is_right"),
        ("READ_IGNORES_GENERATION", "read_is_right"),
        ("VOID_KEEPS_GENERATION NO_READ", "ends_settled"),
        ("BACKUP_DROPS_ENDS NO_READ", "ends_settled"),
    ],
)
def test_broken_rule_is_found(tmp_path, switch, expected):
    assert violated_property(MODEL, tmp_path, "FAULTS=1", *switch.split()) == expected

"""This build opens the data folders of `write_hanging.py`, whose log ends in a call that hangs."""

from __future__ import annotations

import pytest
from released.readings import NAMES
from released.stored_data import KEEP_SESSIONS, Stored
from released.write_hanging import StallProxy, read

OPTIONS = *KEEP_SESSIONS, "--apply-timeout=3"

pytestmark = pytest.mark.parametrize("release", ["2.0", "2.1", "2.2", "2.3", "2.4"])


@pytest.fixture
def stored(tmp_path, monkeypatch, release, size):
    with Stored(tmp_path, f"{release}/hanging-{size}", size=size) as stored:
        stored.unpack()
        stored.use_stored_python()
        monkeypatch.setenv("CONCOORD_KEY_FILE", str(stored.folder / "key"))
        yield stored


def check_values(stored: Stored, notes: list[str]) -> None:
    """Check that only the hanging call is missing. Adds the last of `notes`."""
    session = stored.session()
    assert StallProxy(session=session).note(notes[-1]) == [*NAMES, *notes]
    assert read(session) == stored.recorded["values"]


def check_members(stored: Stored) -> None:
    members = stored.compare()["members"]
    assert sorted(member["id"] for member in members) == stored.recorded["members"]


@pytest.mark.long_after(1)
@pytest.mark.parametrize("size", [1, 3])
def test_hanging_call_is_skipped_and_all_else_stays(stored, size):
    stored.serve(range(size), *OPTIONS)
    stored.await_raised_version()
    check_values(stored, ["first"])
    stored.restart(*OPTIONS)
    check_values(stored, ["first", "restarted"])
    check_members(stored)


@pytest.mark.long_after(1)
@pytest.mark.parametrize("size", [3])
def test_majority_skips_the_hanging_call_although_one_of_two_needs_a_snapshot(stored):
    stored.serve([0, 1], *OPTIONS)
    stored.await_raised_version()
    check_values(stored, ["first"])
    assert "snapshot sent" in stored.log(1)

    stored.serve([2], *OPTIONS)
    check_values(stored, ["first", "complete"])
    check_members(stored)

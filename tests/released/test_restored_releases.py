"""A running cluster of this build takes the backup of each release."""

from __future__ import annotations

import json

import pytest
from released.stored_data import Stored

pytestmark = pytest.mark.cluster

# Other classes, such as `Membership`, have items that end with the sessions of the backup.
COMPARED = {"Depot", "Dispatch", "Counter", "Queue"}


def exported(stored: Stored, *source: str) -> dict[tuple[str, str], list[object]]:
    """Return the values of each compared object."""
    objects: dict[tuple[str, str], list[object]] = {}
    for text in stored.output("export", *source).splitlines()[1:-1]:
        line = json.loads(text)
        if line["class"].rpartition(".")[2] not in COMPARED:
            continue
        value = line.get("value", line.get("state", {}).get("parcels"))
        objects.setdefault((line["class"], line["name"]), []).append(value)
    return objects


@pytest.mark.long_after(1)
@pytest.mark.parametrize("release", ["2.0", "2.1", "2.2", "2.3", "2.4"])
def test_running_cluster_takes_the_backup_of_a_release(tmp_path, release: str) -> None:
    with Stored(tmp_path, release, size=0) as stored:
        stored.unpack()
        stored.use_stored_python()
        for data in tmp_path.glob("[012]"):
            data.rename(f"{data}-unused")
        stored.start("concoord.object.counter.Counter", 2)
        stored.ask("restore", "backup")

        saved, served = (
            exported(stored, "--backup=backup"),
            exported(stored, "-b", stored.bootstrap),
        )
        assert any(values != [None] for values in saved.values())
        for key, values in saved.items():
            assert served.get(key) == values, key
        stored.compare()

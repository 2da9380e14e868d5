"""`concoord export`. `released/test_stored_data.py` exports a backup of release 2.0."""

from __future__ import annotations

import contextlib
import datetime
import json
import os
import pty
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from cabinet import EVIL, Cabinet, Frozen, Packed, Pair
from support.dev import CONCOORD
from support.paths import ROOT
from test_finding_objects import run, token

import concoord
from concoord import proxy
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

DEPTH, WIDTH = 5000, 2000
LARGE = {f"k{number}": f"{number:03}" * 10_000 for number in range(50)}
"""The items of a map that takes several parts of a backup."""


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with (
        Cluster(1, [Cabinet, Packed]) as cluster,
        contextlib.closing(concoord.Session(cluster.address)) as session,
    ):
        cabinets = concoord.proxy_for(Cabinet)
        cabinets(name=EVIL, session=session).fill()
        cabinets(name="large", session=session).grow(2000)
        cabinets(name="large", session=session).inflate()
        cabinets(name="large", session=session).remind("secret")
        for when in 4102444800.25, 1e30:
            cabinets(name="dated", session=session).remind_at(when)
        cabinets(name="deep", session=session).entangle(DEPTH)
        cabinets(name="wide", session=session).multiply(WIDTH)
        cabinets(name="wrapped", session=session).wrap()
        concoord.proxy_for(Packed)(name="p", session=session).add(1)
        fill_built_in(session)
        yield cluster.address


def fill_built_in(session: concoord.Session) -> None:
    # Ids from 128 on take two bytes, and so change the order of the records.
    for number in range(300):
        proxy.Log(name=str(number), session=session).append(number)
    for key, value in LARGE.items():
        proxy.Map(name="large", session=session).put(key, value)
    entries = proxy.Map(name="m", session=session)
    entries.put(1.0, Frozen(1), ttl=3600)
    entries.put("k" * 300, {1: 2, "1": float("inf")}, ephemeral=True)
    proxy.Counter(session=session).set(2**70)
    proxy.AtomicReference(session=session).set([b"a", Pair(1, 2)])
    proxy.Membership(session=session).add("ann")
    proxy.DelayQueue(session=session).put("later", 3600)
    for queue in proxy.Queue, proxy.PriorityQueue, proxy.LockingQueue:
        queue(session=session).put(1)
        queue(session=session).put(2)
    proxy.LockingQueue(session=session).get(lease=3600)


@pytest.fixture(scope="module")
def backup(address: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("export") / "backup"
    run(address, "snapshot", "save", str(path))
    return path


@pytest.fixture(scope="module")
def lines(address: str) -> list[dict]:
    return parsed(run(address, "export"))


def parsed(text: str) -> list[dict]:
    assert text.replace("\n", "").isprintable()
    lines = [json.loads(line, parse_constant=pytest.fail) for line in text.splitlines()]
    kinds = [line["type"] for line in lines]
    assert kinds[0] == "start"
    assert lines[-1] == {
        "type": "end",
        "objects": kinds.count("object"),
        "items": kinds.count("item"),
    }
    return lines


def of(lines: list[dict], cls: str, name: str = "") -> list[dict]:
    """Return the lines of an object, without the keys that all have."""
    own = [it for it in lines if it.get("class", "").endswith(f".{cls}") and it["name"] == name]
    return [{key: it[key] for key in it if key not in ("type", "class", "name")} for it in own]


def export(*words: object, **options: Any) -> subprocess.CompletedProcess[str]:
    command = [*CONCOORD, "export", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)


class InAnHour:
    __hash__ = None

    def __eq__(self, text: object) -> bool:
        time = datetime.datetime.fromisoformat(str(text))
        return 3300 < time.timestamp() - datetime.datetime.now().timestamp() <= 3601


def test_hosted_values_become_plain_json(lines: list[dict]) -> None:
    (cabinet,) = of(lines, "Cabinet", EVIL)
    assert cabinet["state"].pop("lock")["holder"] is None
    assert cabinet["state"] == {
        "scalars": [None, True, -70_000, 2**64, 1.5, "NaN", "-Infinity", "AP8="],
        "text": EVIL,
        "surrogate": {"$class": "builtins.str", "$args": "7aCA"},
        "color": "RED",
        "pair": {"$class": "cabinet.Pair", "left": 1, "right": 2},
        "slotted": {"$class": "cabinet.Slotted", "count": 3},
        "frozen": {"$class": "cabinet.Frozen", "first": 1, "second": "b"},
        "model": {
            "$class": "cabinet.Model",
            "title": "t",
            "when": "2027-01-31T10:00:00+01:00",
            "_secret": 7,
        },
        "attributed": {"$class": "cabinet.Attributed", "size": 4},
        "set": [5],
        "deque": [6],
        "counts": {"a": 1},
        "times": ["2027-01-31T01:02:03.000004-02:30", "2027-01-31", "01:02:00", "P1DT0H0M5S"],
        "decimal": "1.10",
        "uuid": "80000000-0000-0000-0000-000000000000",
        "path": "/a/b",
        "keys": {"$map": [[1, "number"], ["1", "text"], [[2, 3], "tuple"]]},
        "reserved": {"$map": [["$ref", 0]]},
        "error": {"$class": "builtins.ValueError", "$args": ["x"]},
    }
    assert of(lines, "Packed", "p") == [{"state": {"packed": [1]}}]


def test_instance_with_one_argument_keeps_its_class(lines: list[dict]) -> None:
    state = of(lines, "Cabinet", "wrapped")[0]["state"]
    assert state["wrapped"] == [
        {"$class": "cabinet.Single", "only": 1},
        {"$class": "cabinet.Overdrawn", "$args": [5]},
        "LIMIT",
        {"a": 1},
    ]
    assert state["addresses"] == ["10.0.0.1", "fd00::/8"]


def test_nothing_is_cut(lines: list[dict]) -> None:
    (large,) = of(lines, "Cabinet", "large")
    assert large["state"]["numbers"] == {f"n{number}": number for number in range(2000)}
    assert large["state"]["padding"] == "x" * (1 << 20)
    assert (large["state"]["long"], int(large["state"]["huge"], 16)) == ("ä" * 25_000, 1 << 100_000)
    timer = {"due": InAnHour(), "method": "fill", "args": ["secret"], "kwargs": {"loud": True}}
    assert large["timers"] == [timer]
    assert {it["key"]: it["value"] for it in of(lines, "Map", "large")[1:]} == LARGE


def test_timers_of_call_at_have_their_dates(lines: list[dict]) -> None:
    dues = [it["due"] for it in of(lines, "Cabinet", "dated")[0]["timers"]]
    assert dues == ["2100-01-01T00:00:00.250Z", "9998-12-31T23:59:59.000Z"]


def test_cycles_and_deep_or_multiplied_values_become_references(lines: list[dict]) -> None:
    (deep,) = of(lines, "Cabinet", "deep")

    def followed(value: Any) -> Any:
        return deep["refs"][value["$ref"]] if isinstance(value, dict) and "$ref" in value else value

    state, links = deep["state"], 0
    assert state["me"] == {"$ref": "state"}
    assert followed(state["ring"][1]) == state["ring"]
    while state["chain"] is not None:
        state["chain"], links = followed(state["chain"])["rest"], links + 1
    assert links == DEPTH
    for level in range(60):
        state["doubled"] = followed(state["doubled"])[level % 2]
    assert followed(state["doubled"]) == [0]


def test_wide_values_that_many_others_share_become_references(lines: list[dict]) -> None:
    (wide,) = of(lines, "Cabinet", "wide")
    assert len(json.dumps(wide)) < WIDTH**2 / 2
    rows, twins = wide["state"]["rows"], wide["state"]["twins"]
    assert rows[0] == wide["refs"][rows[-1]["$ref"]] == [0] * WIDTH
    assert twins[0] == {"$class": "cabinet.Twin", **wide["refs"][twins[-1]["$state"]["$ref"]]}


def test_items_of_built_in_containers_follow_their_object(lines: list[dict]) -> None:
    for number in range(300):
        assert of(lines, "Log", str(number)) == [{"state": {"first": 0}}, {"value": number}]
    session = of(lines, "Map", "m")[2]["session"]
    frozen = {"$class": "cabinet.Frozen", "first": 1, "second": "b"}
    assert of(lines, "Map", "m") == [
        {"state": {}},
        {"key": 1.0, "value": frozen, "expires": InAnHour()},
        {"key": "k" * 300, "value": {"$map": [[1, 2], ["1", "Infinity"]]}, "session": session},
    ]
    assert of(lines, "Counter") == [{"state": {"value": 2**70}}]
    pair = {"$class": "cabinet.Pair", "left": 1, "right": 2}
    assert of(lines, "AtomicReference") == [{"state": {"value": ["YQ==", pair]}}]
    assert of(lines, "Membership")[1:] == [{"value": "ann"}]
    assert of(lines, "DelayQueue")[1:] == [{"value": "later", "due": InAnHour()}]
    queue = [{"state": {"maxsize": 0, "unfinished": 2}}, {"value": 1}, {"value": 2}]
    assert of(lines, "Queue") == of(lines, "PriorityQueue") == queue
    leased = {"value": 1, "session": session, "expires": InAnHour()}
    assert of(lines, "LockingQueue") == [{"state": {}}, leased, {"value": 2}]


def test_backup_needs_neither_a_key_nor_the_classes(backup: Path, lines: list[dict]) -> None:
    with backup.open("rb") as file:
        done = export("--backup", "-", "Packed", "--key", "missing", stdin=file, cwd=backup.parent)
    start, *objects, _ = parsed(done.stdout)
    assert objects == [it for it in lines if it.get("class") == "cabinet.Packed"]
    assert (start["only"], "signed_by" in start) == ("cabinet.Packed", False)
    start, *objects, _ = parsed(export("--backup", backup, "Counter").stdout)
    assert (len(objects), "signed_by" in start) == (1, True)


def test_failed_export_leaves_the_file_as_it_was(address: str, backup: Path, tmp_path) -> None:
    output, damaged, key = (tmp_path / name for name in ("output", "damaged", "key"))
    assert export("Queue", "-b", address, "-o", output).stdout == ""
    before, content = output.read_text(), backup.read_bytes()
    assert (len(parsed(before)), output.stat().st_mode & 0o777) == (5, 0o600)
    for changed, code in (content[:-100_000], 1), (content[:-1] + bytes([content[-1] ^ 1]), 8):
        damaged.write_bytes(changed)
        assert export("--backup", damaged, "-o", output).returncode == code
    assert export("Other", "--backup", backup, "-o", output).returncode == 8
    key.touch(0o600)
    key.write_text(token("--admin=*"))
    refused = export("-b", address, "--key", key, "-o", output)
    assert (refused.returncode, "needs the cluster key" in refused.stderr) == (8, True)
    assert (output.read_text(), len(list(tmp_path.iterdir()))) == (before, 3)


def test_reader_that_leaves_makes_the_command_fail(backup: Path) -> None:
    command = [*CONCOORD, "export", "--backup", backup]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdout.readline()
        process.stdout.close()
        assert b"standard output can't be written" in process.stderr.read()
    assert process.returncode == 1


def test_terminal_shows_the_progress(backup: Path, tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    command = [*CONCOORD, "export", "Log", "--backup", backup, "-o", tmp_path / "output"]
    with subprocess.Popen(command, stderr=theirs, env={**os.environ, "TERM": "xterm"}):
        os.close(theirs)
        shown = b""
        while b"exported 300 objects and 300 items" not in shown:
            shown += os.read(ours, 4096)
    os.close(ours)
    assert b" lines, " in shown


@pytest.mark.long
def test_export_during_transfers_has_the_right_total_in_constant_memory() -> None:
    program = Path(sys.executable).with_name("concoord")
    command = [sys.executable, ROOT / "benches/run", "export", "--program", program]
    subprocess.run([*command, "--accounts", "100", "1000"], check=True)

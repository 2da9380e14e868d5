"""Erased objects, and the limits on the age of events and of the history."""

import json
import time

import pytest
from savings import Account
from support.bank import Bank
from support.cluster import DURABLE, NEVER_ALONE, request

import concoord
from concoord.proxy.map import Map
from concoord.testing import LocalObjects

MARKER = "ada@example.org"


def fill(bank, others=1):
    bank["ada"].set_email(MARKER)
    for n in range(others):
        bank["ada"].book(1, MARKER * (1 + n % 7) ** 3)
        bank[f"user{n}"].set_email(f"user{n}@example.org")


def backup(bank, n=0):
    bank.output("snapshot", "save", file := bank.folder.parent / "backup", "-b", bank.addresses[n])
    return file.read_text("latin-1")


@pytest.mark.long
@pytest.mark.parametrize("needs_snapshot", [False, True])
def test_events_and_history_go_on_each_replica_also_on_one_that_returns(tmp_path, needs_snapshot):
    with Bank(tmp_path / "bank", size=3, interval=0) as bank:
        bank.open()
        fill(bank)
        assert all(MARKER in backup(bank, n) for n in range(3))
        bank.until(lambda: len(bank.files_with(MARKER, "*/history*/*")) == 3)
        bank.kill(down := (bank.leader() + 1) % 3)
        assert concoord.remove(bank["ada"], erase=True)
        for _ in range(12 if needs_snapshot else 0):
            bank["filler"].book(0, "x" * 1_000_000)
            bank["filler"].wreck()
        if needs_snapshot:
            for n in bank.running:
                backup(bank, n)
            bank.restart()
        bank.serve([down])
        bank.until(lambda: not bank.files_with(MARKER, "*/history*/*"))
        assert len(bank.files_with("user0@", "*/history*/*")) == 3 - needs_snapshot
        assert "set_email" not in bank.ask("objects", "history", "Account", "ada")
        assert "(erased)" in bank.ask("objects", "history", "Account")
        assert not any(MARKER in backup(bank, n) for n in range(3))
        assert next(iter(bank.session.events(Account, after=0))).name == "user0"
        bank.compare()

        # A restart is no missed erasure, and a new object of that name has a history.
        bank["ada"].set_email("new@example.org")
        bank.restart()
        history = bank.ask("objects", "history", "Account")
        assert ["user0@" in history, "new@" in history, MARKER in history] == [True, True, False]


def test_command_and_gateway_erase_built_in_and_removed_objects(bank):
    logins = Map(session=bank.session, name="ada")
    concoord.events(logins).close()
    logins.put("email", MARKER)
    fill(bank)
    concoord.remove(bank["ada"])
    assert "is erased" in bank.ask("objects", "remove", "Map", "ada", "--erase")
    assert MARKER in backup(bank)
    token = bank.output("key", "client", "app", "--admin", "*").strip()
    path = "/v1/objects/Account?name=ada&erase=true"
    answer = request(bank.gateway(), "DELETE", path, Authorization=f"Bearer {token}")
    assert json.loads(answer) == {"removed": False}
    assert MARKER not in backup(bank) + bank.ask("objects", "history")


def test_local_objects_erase_events():
    objects = LocalObjects(Account)
    objects.get(Account, "ada").set_email(MARKER)
    assert concoord.remove(objects.get(Account, "ada"), erase=True)
    assert objects.emitted(Account, "ada") == []


@pytest.mark.long
def test_events_and_history_end_by_age_in_an_idle_cluster(tmp_path):
    with Bank(tmp_path / "bank", "--history-keep=6s", size=3, interval=0) as bank:
        bank.open()
        bank["ada"].set_email(MARKER)
        concoord.remove(bank["ada"])
        bank.session.close()
        start = time.monotonic()
        assert "and for 4 s" in bank.ask("quota", "--events-keep=4s")
        assert MARKER in backup(bank)
        assert bank.files_with(MARKER, "*/history*/*")
        bank.restart()
        bank.until(lambda: bank.status()["quotas"]["events"]["hosted"] == 0)
        assert time.monotonic() - start > 4
        bank.until(lambda: not bank.files_with(MARKER, "*/history*/*"))
        assert not any(MARKER in backup(bank, n) for n in range(3))
        bank.compare()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_no_file_has_an_erased_value_after_the_stated_time(tmp_path):
    with Bank(tmp_path / "bank", size=3, interval=0) as bank:
        bank.open()
        bank.options = (DURABLE,)
        bank.serve([3], "--witness")
        for _ in range(3):
            fill(bank, 300)
            backup(bank)
        assert {file.parent.name for file in bank.files_with(MARKER, "*/log*")} == set("0123")
        assert bank.files_with(MARKER, "*/store*")
        bank.kill(2)
        concoord.remove(bank["ada"], erase=True)
        bank.serve([2])
        time.sleep(300)
        assert bank.files_with(MARKER) == []
        assert MARKER not in backup(bank)
        bank.stop(3)
        bank.restart(NEVER_ALONE)
        bank.serve([3], "--witness")
        assert len(bank.json("objects", "find", "Account.by_email", "--limit=1000")) == 300

"""Clusters with more hosted objects than their caches hold."""

from __future__ import annotations

import asyncio
import json

import pytest
from support.ledger_site import Site, with_migration
from support.waiting import until

import concoord
import concoord.aio

COUNT = 1100
"""More than one page of names, of records and of a migration."""

CACHE = ("--cache", "40 objects")

LEDGER = """
import concoord

class Ledger:
    def __init__(self):
        self.items = []

    def add(self, item):
        self.items.append(item)
        return len(self.items)

    @concoord.readonly
    def all(self):
        return self.items
"""


def migrating(*lines: str) -> str:
    return with_migration(*lines, source=LEDGER)


def on_each(address: str, method: str, *args: object) -> list:
    """Call a method of each object, and return the results."""
    module = {"__name__": "ledger"}
    exec(LEDGER, module)
    ledgers = concoord.aio.proxy_for(module["Ledger"])

    async def call_all() -> list:
        async with ledgers(address) as first:
            proxies = [ledgers(name=f"{name:04}", session=first) for name in range(COUNT)]
            return await asyncio.gather(*(getattr(it, method)(*args) for it in proxies))

    return asyncio.run(call_all())


def run(site: Site, *words: str):
    command = site.command("dev", *words, "--json", "-b", site.address())
    output, errors = command.communicate(timeout=60)
    assert command.returncode == 0, errors
    return json.loads(output)


def fill(site: Site, size: int) -> None:
    site.write(0, LEDGER)
    site.start(0, "-o", "ledger.Ledger", *CACHE)
    for number in range(1, size):
        site.start(number, "-b", site.address(0), *CACHE)
    assert on_each(site.address(), "add", "first") == [1] * COUNT


@pytest.mark.long
def test_objects_survive_a_restart_a_join_and_a_backup_with_new_code(site: Site) -> None:
    fill(site, 1)
    run(site, "objects", "remove", "Ledger", "0007")
    site.kill()
    site.start(0, *CACHE)
    site.start(1, "-b", site.address(0), *CACHE)
    expected = [[] if name == 7 else ["first"] for name in range(COUNT)]
    assert on_each(site.address(1), "all") == expected
    names = [each["name"] for each in run(site, "objects", "list")]
    assert names == [f"{name:04}" for name in range(COUNT) if name != 7]
    assert run(site, "classes")["classes"][0]["objects"] == COUNT - 1

    run(site, "snapshot", "save", "../backup")
    site.kill()
    site.write(2, migrating("self.items.append('migrated')"))
    site.start(2, "-o", "ledger.Ledger", words=("snapshot", "restore", "../backup"))
    site.kill()
    site.start(2)
    assert on_each(site.address(), "all") == [each and [*each, "migrated"] for each in expected]


@pytest.mark.long
def test_calls_continue_while_objects_migrate_and_a_failure_changes_none(site: Site) -> None:
    fill(site, 3)
    last = concoord.connect(site.address(), name=f"{COUNT - 1}")
    first = concoord.connect(site.address(), name="0000")
    with last, first:
        last.add("bad")
        failing = migrating("assert 'bad' not in self.items", "self.items.clear()")
        assert f"'{COUNT - 1}' can't be migrated" in site.upgrade(failing, code=8)

        slow = migrating("print('migrating')", "sum(range(50_000))", "self.items.append('new')")
        upgrade = site.begin_upgrade(slow, "--timeout", "100")
        until(lambda: site.log(0).count("migrating") > 2)
        # This object has been migrated, and must be again.
        assert first.add("meanwhile") == 2
        assert "upgraded" not in site.log(0)
        assert upgrade.communicate(timeout=120) and upgrade.returncode == 0  # noqa: PT018
    site.kill()
    for number in range(3):
        site.launch(number, *CACHE)
    seen = on_each(site.address(), "all")
    assert seen[1:-1] == [["first", "new"]] * (COUNT - 2)
    assert (seen[0], seen[-1]) == (["first", "meanwhile", "new"], ["first", "bad", "new"])
    assert not any("other records" in site.log(number) for number in range(3))


def test_adding_a_class_migrates_no_object(site: Site) -> None:
    site.write(0, migrating("self.items.append('migrated')"))
    site.start(0, "-o", "ledger.Ledger")
    site.write("dev", migrating("self.items.append('migrated')"))
    site.write("dev", "class Note:\n    def text(self):\n        return 'hi'\n", "notes.py")
    with concoord.connect(site.address()) as ledger:
        ledger.add(1)
        assert run(site, "upgrade", "notes.Note")["added"] == ["notes.Note"]
        assert ledger.all() == [1]

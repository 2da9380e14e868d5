"""Three durable replicas gain, rename and remove classes while their leaders are killed."""

from __future__ import annotations

import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from support.ledger_site import Site, with_migration
from support.waiting import until

import concoord

# The migration takes long enough to kill a replica meanwhile.
LEDGER = with_migration("print('migrating')", "sum(range(5_000_000))")
EXTRAS = """
class Tally:
    def __init__(self):
        self.total = 0

    def add(self):
        self.total += 1
        return self.total

class Note(Tally):
    pass
"""
IN_THE_LOG = {"request": "", "migration": "migrating", "commit": "upgraded "}


def run(site: Site, *words: str) -> dict:
    output, _ = site.command("dev", *words, "--json", "-b", site.address()).communicate(timeout=60)
    return json.loads(output)


def leader_of(site: Site) -> int:
    (leader,) = (it for it in run(site, "status")["members"] if it["role"] == "leader")
    return int(leader["address"].rpartition(":")[2]) - 14000


def upgrade(site: Site, stage: str, *words: str) -> None:
    """Run an upgrade, kill the leader at that stage, and start it again."""
    leader = leader_of(site)
    logged = len(site.log(leader))
    command = site.command("dev", "upgrade", *words, "-b", site.address(), "--timeout", "60")
    # The command says what it changes right before it sends its request.
    assert "Calls wait" in command.stderr.readline(), command.communicate()
    until(lambda: IN_THE_LOG[stage] in site.log(leader)[logged:])
    site.kill(leader)
    output = "".join(command.communicate(timeout=90))
    assert command.returncode == 0, output
    site.start(leader)


@contextmanager
def counting(site: Site, class_name: str):
    """Call an object from a thread. No call may fail, be lost or run twice."""
    stop = threading.Event()

    def count() -> None:
        with concoord.connect(site.address(), cls=class_name, name="n") as tally:
            for total in itertools.count(1):
                assert tally.add() == total
                if stop.wait(0.01):
                    return

    with ThreadPoolExecutor() as threads:
        caller = threads.submit(count)
        try:
            yield
        finally:
            stop.set()
        caller.result()


@pytest.mark.parametrize("stage", ["migration", "request", "commit"])
@pytest.mark.long
def test_classes_come_and_go_without_a_failed_call(site: Site, stage: str) -> None:
    site.form(3)
    site.write("dev", LEDGER)
    site.write("dev", EXTRAS, "extras.py")
    with site.under_load():
        upgrade(site, stage, "extras.Tally", "extras.Note")
        with counting(site, "extras.Note"):
            pass
        with counting(site, "extras.Tally"):
            site.write("dev", LEDGER.replace("class Ledger", "class Book"))
            upgrade(site, stage, "--rename", "ledger.Ledger=ledger.Book")
            site.write("dev", EXTRAS.partition("class Note")[0], "extras.py")
            upgrade(site, stage, "--remove", "extras.Note", "--delete-objects")
    # `under_load` has compared the digests.
    hosted = [it for it in run(site, "classes")["classes"] if it["kind"] == "hosted"]
    assert {it["name"]: it["objects"] for it in hosted} == {"ledger.Book": 1, "extras.Tally": 1}

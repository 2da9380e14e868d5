"""`concoord check --json` names the rule of each finding."""

import json
import subprocess

import pytest
from support.dev import CONCOORD

SOURCE = """
import ssl

import concoord

class Seat:
    taken = True

class Hall:
    def __init__(self):
        self.seats = {Seat(), Seat()}

    def clear(self):
        for seat in self.seats:
            seat.taken = False

    def report(self):
        print(f"{self} has {len(self.seats)}")

    def log_request(self):
        print(ssl.RAND_bytes(4))

    def pages(self):
        yield 1

    async def fetch(self):
        pass

    @concoord.readonly
    def remind(self):
        concoord.call_later(1, "fetch")

    def ask(self):
        return concoord.Session("127.0.0.1:1").state
"""


@pytest.mark.heavy
def test_each_finding_has_its_rule(tmp_path):
    (tmp_path / "hall.py").write_text(SOURCE)
    command = [*CONCOORD, "check", "--json", "hall.Hall"]
    done = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path)
    rules = [it["rule"] for it in json.loads(done.stdout)]
    assert rules == ["order", "address", "random", "async", "readonly", "network"]
    assert done.returncode == 14

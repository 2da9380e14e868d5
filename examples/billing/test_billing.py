"""Runs two nights of billing. The first process is paused right after the provider has charged."""

import contextlib
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from pathlib import Path

from billing import SCHEMA
from provider import Provider

from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Schedule

SUBSCRIBERS = 10


class PausingProvider(Provider):
    """Pauses `process` before it gets the receipt of the fourth charge."""

    def __init__(self):
        super().__init__()
        self.process = None
        self.requests = 0
        self.has_paused = threading.Event()

    def charge(self, idempotency_key, charge):
        self.requests += 1
        if self.requests == 4:
            self.process.send_signal(signal.SIGSTOP)
            self.has_paused.set()
        return super().charge(idempotency_key, charge)


def read_until(process, text):
    assert any(text in line for line in process.stderr), f"the process ended without {text!r}"


def test_each_subscriber_pays_once_a_night(concoord_cluster_of, tmp_path):
    cluster = concoord_cluster_of([Schedule, RateLimiter], options=["--session-timeout", "3"])
    with contextlib.ExitStack() as stack:
        db = stack.enter_context(contextlib.closing(sqlite3.connect(tmp_path / "db")))
        with db:
            db.executescript(SCHEMA)
            db.executemany("INSERT INTO subscriber VALUES (?, 30)", zip(range(SUBSCRIBERS)))
            db.execute("UPDATE subscriber SET cents_per_day = 99999 WHERE name = '0'")  # declined
        provider = stack.enter_context(PausingProvider())
        threading.Thread(target=provider.serve_forever).start()
        stack.callback(provider.shutdown)
        # Choose a distant hour, so that no third night becomes due while the test runs.
        cron = f"0 {(time.gmtime().tm_hour + 12) % 24} * * *"

        def start():
            program = [sys.executable, Path(__file__).with_name("billing.py")]
            command = [*program, tmp_path / "db", provider.url, "--cluster", cluster.address]
            command += ["--cron", cron]
            process = stack.enter_context(
                subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
            )
            stack.callback(process.kill)
            read_until(process, "next run")
            return process

        first = provider.process = start()
        cluster.advance(days=2)
        assert provider.has_paused.wait(30)
        second = start()
        read_until(second, "attempt 2: 7 subscribers to charge")
        read_until(second, "attempt 1: 10 subscribers to charge")
        read_until(second, "is done")
        first.send_signal(signal.SIGCONT)
        read_until(first, "StaleTokenError")

        assert len(provider.charges) == 2 * (SUBSCRIBERS - 1)
        assert provider.requests == 2 * SUBSCRIBERS + 1
        counts = db.execute("SELECT count(*), count(DISTINCT receipt) FROM charge").fetchone()
        assert counts == (2 * SUBSCRIBERS, 2 * (SUBSCRIBERS - 1))

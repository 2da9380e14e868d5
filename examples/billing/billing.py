"""Charges each subscriber once a night. Of all running processes, one does the work of each night.

A process may die or be paused at any point, and no customer is charged twice or not at all:

- The `Schedule` gives the night to another process.
- The table `charge` records each result, so the next attempt continues with the other customers.
- The payment provider ignores a repeated request, since that has the same idempotency key.
- The fencing token of the run keeps a former holder from writing to the database.
"""

import argparse
import contextlib
import http
import json
import logging
import sqlite3
import urllib.error
import urllib.request
from collections.abc import Iterator

import concoord
from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Run, Schedule

SCHEMA = """
CREATE TABLE IF NOT EXISTS subscriber (name TEXT PRIMARY KEY, cents_per_day INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS charge (name TEXT, day TEXT, receipt TEXT, PRIMARY KEY (name, day));
CREATE TABLE IF NOT EXISTS fence (job TEXT PRIMARY KEY, token INTEGER NOT NULL);
"""

log = logging.getLogger("billing")


class StaleTokenError(Exception):
    """Another process has taken over the run."""


class Provider:
    """The HTTP API of a payment provider, which allows 50 requests a second."""

    def __init__(self, url: str, db: concoord.Session) -> None:
        """Use the API at `url`. Other programs of the company share its rate limit."""
        self.url = url
        self.limiter = db.get(RateLimiter, "payment provider", rate=45)

    def charge(self, name: str, cents: int, idempotency_key: str) -> str | None:
        """Charge a customer, and return the receipt. Return None if the card is declined."""
        body = json.dumps({"customer": name, "cents": cents}).encode()
        headers = {"Content-Type": "application/json", "Idempotency-Key": idempotency_key}
        request = urllib.request.Request(self.url, body, headers)
        try:
            with self.limiter, urllib.request.urlopen(request, timeout=30) as response:
                return json.load(response)["receipt"]
        except urllib.error.HTTPError as error:
            with error:
                if error.code == http.HTTPStatus.PAYMENT_REQUIRED:
                    return None
            raise


class Billing:
    """The nightly job."""

    def __init__(self, db: sqlite3.Connection, provider: Provider) -> None:
        """Create the tables, unless they exist."""
        self.db = db
        self.provider = provider
        db.executescript(SCHEMA)

    def charge_all(self, run: Run) -> None:
        """Charge the subscribers who have no result for the day of the run."""
        day = run.due.date().isoformat()
        with self.fenced(run):
            unpaid = self.db.execute(
                """SELECT name, cents_per_day FROM subscriber
                   WHERE name NOT IN (SELECT name FROM charge WHERE day = ?) ORDER BY name""",
                [day],
            ).fetchall()
        log.info("%s, attempt %d: %d subscribers to charge", day, run.attempt, len(unpaid))
        for name, cents in unpaid:
            receipt = self.provider.charge(name, cents, idempotency_key=f"{day}/{name}")
            with self.fenced(run):
                self.db.execute("INSERT INTO charge VALUES (?, ?, ?)", [name, day, receipt])
        log.info("%s is done", day)

    @contextlib.contextmanager
    def fenced(self, run: Run) -> Iterator[None]:
        """Run a transaction, unless the process of a later run has run one."""
        with self.db:
            result = self.db.execute(
                """INSERT INTO fence VALUES ('billing', :token)
                   ON CONFLICT DO UPDATE SET token = :token WHERE token <= :token""",
                {"token": run.token},
            )
            if result.rowcount == 0:
                raise StaleTokenError(f"{run!r} was given to another process")
            yield


def main() -> None:
    """Wait for due times until the process is stopped."""
    parser = argparse.ArgumentParser(description="Charge each subscriber once a night.")
    parser.add_argument("database", help="an SQLite file that all processes share")
    parser.add_argument("provider", help="the URL to which charges are posted")
    parser.add_argument("--cron", default="0 1 * * *", help="when to charge, in UTC")
    parser.add_argument("--cluster", default="127.0.0.1:14000", help="addresses of the replicas")
    arguments = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")

    db = concoord.open(arguments.cluster)
    schedule = db.get(Schedule, "billing", cron=arguments.cron)
    billing = Billing(sqlite3.connect(arguments.database), Provider(arguments.provider, db))
    log.info("next run: %s", schedule.next_due())
    # A night must not be skipped, so try for a whole day if the provider is down.
    schedule.run_forever(billing.charge_all, max_failures=24 * 60, retry_delay=60)


if __name__ == "__main__":
    main()

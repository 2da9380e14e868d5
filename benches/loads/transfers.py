"""Measure transfers per second of three durable replicas, and of one PostgreSQL.

    python scripts/bench_transfers.py --program target/release/concoord

A round measures one load on each system in turn. A figure is the median over all rounds.
`docs/performance.md` describes the method.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from processes import running_replicas

if TYPE_CHECKING:
    from collections.abc import Iterator

ACCOUNTS = (10, 100_000)
CLIENTS = (1, 64)

OPENING = 1_000_000
"""The first balance of each account. Transfers of 1 never overdraw it."""

PAGE = 1000
"""So many accounts are opened or read with one call."""

CLASS = "accounts.Account"
SOURCE = """
import concoord


class Account:
    def __init__(self):
        self.balance = 0

    def deposit(self, amount):
        self.balance += amount

    @concoord.atomic
    def transfer(self, to, amount):
        concoord.get(Account, to).deposit(amount)
        self.balance -= amount
        if self.balance < 0:
            raise ValueError("overdrawn")

    @concoord.readonly
    def read(self):
        return self.balance

    @concoord.atomic
    def open_all(self, start, stop, balance):
        for name in range(start, stop):
            concoord.get(Account, str(name)).deposit(balance)

    @concoord.readonly
    def read_all(self, start, stop):
        return [concoord.get(Account, str(name)).read() for name in range(start, stop)]
"""

SCHEMA = """
CREATE TABLE accounts (id integer PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0))
    WITH (fillfactor = 90);
INSERT INTO accounts SELECT generate_series(0, {accounts} - 1), {opening};
VACUUM ANALYZE accounts;
-- It updates the rows in the order of their keys, so there are no deadlocks.
CREATE FUNCTION transfer(source integer, target integer, amount bigint) RETURNS void AS $$
DECLARE
    change bigint := CASE WHEN source < target THEN -amount ELSE amount END;
BEGIN
    UPDATE accounts SET balance = balance + change WHERE id = least(source, target);
    UPDATE accounts SET balance = balance - change WHERE id = greatest(source, target);
END $$ LANGUAGE plpgsql;
CHECKPOINT;
"""

PGBENCH_SCRIPT = r"""
\set source random(0, :accounts - 1)
\set target (:source + random(1, :accounts - 1)) % :accounts
SELECT transfer(:source, :target, 1);
"""

SETTINGS = (
    "fsync=on",
    "synchronous_commit=on",
    # Clients use a Unix socket, as those of the replicas do.
    "listen_addresses=",
)

TRANSFER_SETTINGS = (
    # A scan of a small table would conflict with all other serializable transactions.
    "enable_seqscan=off",
    # Otherwise each retry is logged.
    "log_min_messages=fatal",
)


class Figures(NamedTuple):
    """The results of one load on one system."""

    per_second: float
    retries_per_transfer: float
    generator_us_per_transfer: float
    """The processor time of the load generator."""


class System(Protocol):
    """Accounts, and a load generator for them."""

    name: str

    def transfer(self, clients: int, seconds: int) -> Figures:
        """Let clients transfer 1 between two random accounts, again and again."""

    def balances(self) -> list[int]:
        """Return the balances of all accounts."""


class ConCoord:
    """Accounts as hosted objects."""

    name = "ConCoord, 3 replicas"

    def __init__(self, program: Path, address: str, accounts: int) -> None:
        """Open the accounts."""
        self._program, self._address, self._accounts = program, address, accounts
        self._pages = [(it, min(it + PAGE, accounts)) for it in range(0, accounts, PAGE)]
        for page in self._pages:
            self._call("open_all", *page, OPENING)

    def transfer(self, clients: int, seconds: int) -> Figures:
        """Run `concoord bench`."""
        command = [self._program, "bench", "-b", self._address, "-o", CLASS, "--json"]
        command += ["--method", "transfer", "--args", '["{other}", 1]', "--names", self._accounts]
        output, used_us = run(*command, "--clients", clients, "--seconds", seconds)
        result = json.loads(output)
        if result["unknown"]:
            sys.exit(f"{result['unknown']} transfers got no reply in time")
        return Figures(result["calls_per_second"], 0, used_us / result["calls"])

    def balances(self) -> list[int]:
        """Read the accounts in pages."""
        return [balance for page in self._pages for balance in self._call("read_all", *page)]

    def _call(self, method: str, *args: int) -> Any:
        command = [self._program, "call", "-b", self._address, "--json", method, json.dumps(args)]
        return json.loads(run(*command)[0])["returned"]


class PostgreSQL:
    """Accounts as rows, in a database of their own with one isolation level."""

    def __init__(self, programs: Path, folder: str, accounts: int, isolation: str) -> None:
        """Open the accounts."""
        self.name = f"PostgreSQL, {isolation}"
        self._programs, self._accounts = programs, accounts
        self._server = ["--host", folder, "--username", "bench"]
        self._database = isolation.replace(" ", "_")
        run(programs / "createdb", *self._server, self._database)
        setting = f"default_transaction_isolation = '{isolation}'"
        self._sql(f"ALTER DATABASE {self._database} SET {setting}")
        self._sql(SCHEMA.format(accounts=accounts, opening=OPENING))

    def transfer(self, clients: int, seconds: int) -> Figures:
        """Run `pgbench`, which repeats a transfer after each serialization failure."""
        command = [self._programs / "pgbench", *self._server, "--no-vacuum", "--file=-"]
        command += ["--protocol=prepared", "--max-tries=0", f"--define=accounts={self._accounts}"]
        command += [f"--client={clients}", f"--time={seconds}", self._database]
        output, used_us = run(*command, stdin=PGBENCH_SCRIPT)
        if "tps =" not in output:
            sys.exit(f"pgbench made no transfer. On a busy machine, raise --seconds.\n{output}")
        per_second, retries, transfers = (
            float(re.findall(rf"{label} ([\d.]+)", output)[0])
            for label in ("tps =", "total number of retries:", "actually processed:")
        )
        return Figures(per_second, retries / transfers, used_us / transfers)

    def balances(self) -> list[int]:
        """Read the table."""
        return [int(line) for line in self._sql("SELECT balance FROM accounts").split()]

    def _sql(self, text: str) -> str:
        command = [self._programs / "psql", *self._server, "--no-psqlrc", "--tuples-only"]
        return run(*command, "--set=ON_ERROR_STOP=1", self._database, stdin=text)[0]


def run(*command: object, stdin: str = "", **options: Any) -> tuple[str, float]:
    """Run a command. Return its output, and its processor time in µs."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    words = [str(word) for word in command]
    done = subprocess.run(
        words, input=stdin, capture_output=True, text=True, check=False, **options
    )
    if done.returncode:
        sys.exit(f"{' '.join(words)} failed:\n{done.stdout}{done.stderr}")
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return done.stdout, (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) * 1e6


def postgresql_programs() -> Path:
    """Return the folder with the programs of the newest PostgreSQL."""
    found = Path("/usr/lib/postgresql").glob("*/bin/pgbench")
    programs = max((it.parent for it in found), key=lambda it: float(it.parent.name), default=None)
    if programs is None:
        sys.exit("this needs Debian's package postgresql, in version 15 or later")
    return programs


@contextlib.contextmanager
def running_postgresql(programs: Path, folder: str, settings: tuple[str, ...]) -> Iterator[int]:
    """Run a durable PostgreSQL with its data and its socket in a folder. Yield its process id."""
    options: dict[str, Any] = {"cwd": folder}
    # It refuses to run as root.
    if os.geteuid() == 0:
        options["user"] = "nobody"
        shutil.chown(folder, "nobody")
    run(programs / "initdb", "--auth=trust", "--username=bench", "data", **options)
    command = [programs / "postgres", "-D", "data", "-k", folder]
    command += [f"--{it}" for it in (*SETTINGS, *settings)]
    log = Path(folder, "log")
    with log.open("w") as file, subprocess.Popen(command, stderr=file, **options) as server:
        try:
            is_ready = [programs / "pg_isready", "--quiet", "--host", folder, "--username=bench"]
            while subprocess.call([*is_ready, "--dbname=postgres"]):
                if server.poll() is not None:
                    sys.exit(f"PostgreSQL did not start:\n{log.read_text()}")
                time.sleep(0.1)
            yield server.pid
        finally:
            server.send_signal(signal.SIGINT)


@contextlib.contextmanager
def running_systems(options: argparse.Namespace, accounts: int) -> Iterator[list[System]]:
    """Run all systems with so many accounts, on the same disk."""
    programs = postgresql_programs()
    program, python = options.program.absolute(), options.python.absolute()
    with contextlib.ExitStack() as stack:
        ours, theirs = (
            stack.enter_context(
                tempfile.TemporaryDirectory(prefix=it, dir=options.folder.resolve())
            )
            for it in ("concoord-", "postgresql-")
        )
        Path(ours, "accounts.py").write_text(SOURCE)
        replicas = running_replicas(program, python, CLASS, ours, durable=True)
        address, _ = stack.enter_context(replicas)
        stack.enter_context(running_postgresql(programs, theirs, TRANSFER_SETTINGS))
        yield [
            ConCoord(program, address, accounts),
            PostgreSQL(programs, theirs, accounts, "serializable"),
            PostgreSQL(programs, theirs, accounts, "read committed"),
        ]


def compare(systems: list[System], clients: int, options: argparse.Namespace) -> None:
    """Measure one load, and print a row for each system."""
    _warm_up, *rounds = (
        [system.transfer(clients, options.seconds) for system in systems]
        for _ in range(1 + options.rounds)
    )
    ours = median(figures[0].per_second for figures in rounds)
    for system, figures in zip(systems, zip(*rounds, strict=True), strict=True):
        rates, retries, generator_us = zip(*figures, strict=True)
        spread = f"{min(rates):,.0f} to {max(rates):,.0f}"
        print(
            f"  {system.name:28}{median(rates):12,.0f}{spread:>20}{ours / median(rates):15.2f}"
            f"{median(retries):10.2f}{median(generator_us):14.1f}",
            flush=True,
        )


def check(system: System, accounts: int) -> None:
    """Exit unless money has moved, and the total is the same."""
    balances = system.balances()
    if len(balances) != accounts or sum(balances) != accounts * OPENING:
        sys.exit(f"{system.name}: {len(balances):,} accounts have a total of {sum(balances):,}")
    if set(balances) == {OPENING}:
        sys.exit(f"{system.name}: no balance has changed")


def main() -> None:
    """Measure all loads, and print a table."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    python = Path(sys.executable)
    add = parser.add_argument
    add("--program", type=Path, default=python.with_name("concoord"), help="what to measure")
    add("--python", type=Path, default=python, help="for workers, with the same build of concoord")
    add("--folder", type=Path, default=Path("/var/tmp"), help="on the disk for all data")  # noqa: S108 - for temporary folders
    add("--accounts", type=int, nargs="+", default=ACCOUNTS)
    add("--rounds", type=int, default=5)
    add("--seconds", type=int, default=4, help="how long each load runs")
    options = parser.parse_args()
    # As after Ctrl-C, end the servers and delete their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print(
        f"{'':30}{'transfers/s':>12}{'rounds':>20}{'ConCoord/this':>15}{'retries':>10}"
        f"{'generator µs':>14}\n{'(both per transfer)':>101}"
    )
    for accounts in options.accounts:
        with running_systems(options, accounts) as systems:
            for clients in CLIENTS:
                print(f"accounts: {accounts:,}, clients: {clients}", flush=True)
                compare(systems, clients, options)
            for system in systems:
                check(system, accounts)
    print("All totals are right.")


if __name__ == "__main__":
    main()

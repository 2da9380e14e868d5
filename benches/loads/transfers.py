"""Transfers per second of three durable replicas, beside PostgreSQL; 5 minutes.

A round measures one load on each system in turn. A figure is the median over all rounds.

A transfer moves money between two random accounts, by an atomic method or by a prepared call of a
stored function. `concoord bench` and `pgbench` each run on one thread, with a Unix socket for each
client. Both systems use one disk and their default caches. PostgreSQL has no replicas,
and syncs each commit. It runs at SERIALIZABLE, where a transfer is repeated at once after each
conflict and counts once, and at READ COMMITTED. The command fails if a total has changed.
"""

import json
import re
import resource
import sys
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from typing import Any

from runner import builds, servers
from runner.builds import PYTHON, output
from runner.rounds import Figures, alternate, medians, spread
from runner.servers import FOLDER
from runner.tables import Rows
from support.cluster import DURABLE, Cluster
from support.processes import cpu_seconds

CLIENTS = (1, 64)
RATE = "transfers/s"

OPENING = 1_000_000
"""The first balance of each account. Transfers of 1 never overdraw it."""

PAGE = 1000
"""The number of accounts that one call opens or reads."""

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
    # A scan of a small table would conflict with all other serializable transactions.
    "--enable_seqscan=off",
    # Otherwise each retry is logged.
    "--log_min_messages=fatal",
)


def options(add: Callable) -> None:
    add("--python", **PYTHON)
    add("--folder", **FOLDER)
    add("--accounts", type=int, nargs="+", default=(10, 100_000))
    add("--rounds", type=int, default=5)
    add("--seconds", type=int, default=4, help="how long each load runs")


def run(options: Namespace) -> Rows:
    build = builds.package(options.program, options.python)
    for accounts in options.accounts:
        with (
            servers.replicas(build, CLASS, DURABLE, count=0, disk=options.folder) as ours,
            servers.postgresql(options.folder, *SETTINGS) as (theirs, pid),
        ):
            systems = [
                ConCoord(ours, accounts, replicas=3),
                PostgreSQL(theirs.folder, pid, accounts, "serializable"),
                PostgreSQL(theirs.folder, pid, accounts, "read committed"),
            ]
            for clients in CLIENTS:
                for row in compare(systems, clients, options):
                    yield {"accounts": accounts, "clients": clients, **row}
            for system in systems:
                check(system, accounts)
    print("\nAll totals are right.")


class ConCoord:
    """Accounts as hosted objects."""

    name = "ConCoord, 3 replicas"

    def __init__(self, cluster: Cluster, accounts: int, replicas: int) -> None:
        """Start the replicas, and open the accounts."""
        (cluster.folder / "accounts.py").write_text(SOURCE)
        cluster.start(CLASS, replicas)
        self._cluster = cluster
        self.leader = lambda: cluster.replicas[cluster.leader()].pid
        self.bench = [*cluster.program, "bench", "-b", cluster.bootstrap, "-o", CLASS, "--json"]
        self.bench += ["--method", "transfer", "--args", '["{other}", 1]', "--names", accounts]
        self._pages = [(it, min(it + PAGE, accounts)) for it in range(0, accounts, PAGE)]
        for page in self._pages:
            self._call("open_all", *page, OPENING)

    def transfer(self, clients: int, seconds: int) -> tuple[float, ...]:
        """Run `concoord bench`. Return the rate, the transfers and the retries."""
        result = json.loads(output(*self.bench, "--clients", clients, "--seconds", seconds))
        if result["unknown"]:
            sys.exit(f"{result['unknown']} transfers got no reply in time")
        return result["calls_per_second"], result["calls"], 0

    def balances(self) -> list[int]:
        """Read the accounts in pages."""
        return [balance for page in self._pages for balance in self._call("read_all", *page)]

    def _call(self, method: str, *args: int) -> Any:
        return json.loads(self._cluster.ask("call", "--json", method, list(args)))["returned"]


class PostgreSQL:
    """Accounts as rows, in a database of their own with one isolation level."""

    def __init__(self, folder: Path, pid: int, accounts: int, isolation: str) -> None:
        """Open the accounts."""
        self.leader = lambda: pid
        self.name = f"PostgreSQL, {isolation}"
        self._folder, self._accounts = folder, accounts
        self._database = isolation.replace(" ", "_")
        self._run("createdb", "")
        setting = f"default_transaction_isolation = '{isolation}'"
        self._sql(f"ALTER DATABASE {self._database} SET {setting}")
        self._sql(SCHEMA.format(accounts=accounts, opening=OPENING))

    def transfer(self, clients: int, seconds: int) -> tuple[float, ...]:
        """Run `pgbench`, which repeats a transfer after each serialization failure."""
        words = ["--no-vacuum", "--file=-", "--protocol=prepared", "--max-tries=0"]
        words += [f"--define=accounts={self._accounts}", f"--client={clients}", f"--time={seconds}"]
        report = self._run("pgbench", PGBENCH_SCRIPT, *words)
        if "tps =" not in report:
            sys.exit(f"pgbench made no transfer. On a busy machine, raise --seconds.\n{report}")
        labels = "tps =", "actually processed:", "total number of retries:"
        return tuple(float(re.findall(rf"{label} ([\d.]+)", report)[0]) for label in labels)

    def balances(self) -> list[int]:
        """Read the table."""
        return [int(line) for line in self._sql("SELECT balance FROM accounts").split()]

    def _sql(self, text: str) -> str:
        return self._run("psql", text, "--no-psqlrc", "--tuples-only", "--set=ON_ERROR_STOP=1")

    def _run(self, program: str, text: str, *words: str) -> str:
        place = "--host", self._folder, "--username=bench", self._database
        return output(servers.postgresql_program(program), *words, *place, input=text)


System = ConCoord | PostgreSQL


def compare(systems: list[System], clients: int, options: Namespace) -> Rows:
    """Let clients transfer 1 between two random accounts, again and again."""

    def measure(system: System, clients: int) -> Figures:
        leader = [system.leader()]
        leader_before = cpu_seconds(leader)
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        rate, transfers, retries = system.transfer(clients, options.seconds)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        used = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        costs = {"retries": retries, "generator µs": used * 1e6}
        costs["leader µs"] = (cpu_seconds(leader) - leader_before) * 1e6
        return {RATE: rate, **{f"{name}/transfer": it / transfers for name, it in costs.items()}}

    results = alternate(measure, systems, [clients], options.rounds, warm_ups=1)[clients]
    for name, rounds in results.items():
        ratio = medians(results[ConCoord.name])[RATE] / medians(rounds)[RATE]
        range_and_ratio = {"rates of rounds": spread(rounds, RATE), "ConCoord/this": ratio}
        yield {"system": name, **medians(rounds), **range_and_ratio}


def check(system: System, accounts: int) -> None:
    """Exit unless money has moved, and the total is the same."""
    balances = system.balances()
    if len(balances) != accounts or sum(balances) != accounts * OPENING:
        sys.exit(f"{system.name}: {len(balances):,} accounts have a total of {sum(balances):,}")
    if set(balances) == {OPENING}:
        sys.exit(f"{system.name}: no balance has changed")

"""The measured program with DBOS: `python with_dbos.py NAME CONCURRENCY` runs its jobs."""

from __future__ import annotations

import os
import sys
import threading

import psycopg
from dbos import DBOS, DBOSClient
from workload import STEPS, double, hang_once, serve

URL, QUEUE = os.environ["BENCH_ADDRESS"], "bench"

POLL_SECONDS = 0.05
"""With the default of one second, a worker would mostly wait for its next poll."""

stored_double = DBOS.step(name="double")(double)
stored_hang = DBOS.step(name="hang_once")(hang_once)


@DBOS.workflow(name="steps")
def steps(number: int) -> int:
    """Run the steps."""
    for _ in range(STEPS):
        number = stored_double(number)
    return number


@DBOS.workflow(name="hang")
def hang() -> None:
    """Hang in the first attempt."""
    stored_hang()


def work(name: str, concurrency: int) -> None:
    """Run jobs. A process that starts with the name of a dead one recovers its jobs."""
    names = {"name": "bench", "application_version": "1", "executor_id": name}
    DBOS(config={**names, "system_database_url": URL, "log_level": "WARNING"})
    DBOS.launch()
    DBOS.register_queue(QUEUE, worker_concurrency=concurrency, polling_interval_sec=POLL_SECONDS)
    print("ready", flush=True)
    threading.Event().wait()


def start_jobs() -> None:
    """Follow the commands of the benchmark."""
    client = DBOSClient(system_database_url=URL, system_database_pool_size=16)
    database = psycopg.connect(URL, autocommit=True)

    def start(name: str, *args: int) -> object:
        return client.enqueue({"queue_name": QUEUE, "workflow_name": name}, *args)

    def count(*states: str) -> int:
        query = "SELECT count(*) FROM dbos.workflow_status WHERE status = ANY(%s)"
        return database.execute(query, [list(states)]).fetchall()[0][0]

    serve(
        start=lambda number: start("steps", number),
        result=lambda handle: handle.get_result(),
        is_busy=lambda: count("ENQUEUED", "PENDING") > 0,
        done=lambda: count("SUCCESS"),
        hang=lambda: start("hang"),
    )


if __name__ == "__main__":
    if len(sys.argv) > 1:
        work(sys.argv[1], int(sys.argv[2]))
    else:
        start_jobs()

"""The job that pays an order. `concoord worker payments:jobs` runs it."""

import os

from tickets import Order, Ticket

import concoord
from concoord.proxy.jobs import Job

jobs = concoord.open(os.environ.get("CLUSTER", "127.0.0.1:14000")).jobs("payments")


def charge(ticket: Ticket, idempotency_key: str) -> None:
    """Call your payment provider here."""
    print("charging", ticket.user, ticket.cents, idempotency_key)


@jobs.task(max_attempts=10, backoff="10s")
def pay(job: Job, name: str) -> None:
    order = jobs.session.get(Order, name)
    job.step("charge", lambda: charge(order.read(), job.step_key))
    order.mark_paid()

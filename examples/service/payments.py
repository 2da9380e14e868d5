"""The job that pays an order. `concoord worker payments:jobs` runs it."""

import os

from tickets import Ticket
from ticketsproxy import Order

from concoord.proxy.jobs import Job, Jobs

jobs = Jobs(os.environ.get("CLUSTER", "127.0.0.1:14000"), name="payments")


def charge(ticket: Ticket, idempotency_key: str) -> None:
    """Call your payment provider here."""
    print("charging", ticket.user, ticket.cents, idempotency_key)


@jobs.task(max_attempts=10, backoff="10s", strict_steps=True)
def pay(job: Job, name: str) -> None:
    order = Order(session=jobs.session, name=name)
    job.step("charge", lambda: charge(order.read(), job.step_key))
    order.mark_paid()

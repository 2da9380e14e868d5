"""Uses of jobs. This file is never run. Mistakes have comments, as in `mistakes.py`."""

from typing import Any, assert_type

from concoord.aio import jobs as aio
from concoord.proxy.jobs import AsyncJob, Handle, Job, Jobs

jobs, awaited = Jobs("127.0.0.1:14000"), aio.Jobs("127.0.0.1:14000")


def charge(customer: str) -> int:
    return len(customer)


async def fetch(url: str) -> bytes:
    return url.encode()


@jobs.task(max_attempts=5, backoff="10s")
def invoice(job: Job, customer: str, copies: int = 1) -> str:
    assert_type(job.step("charge", charge, customer), int)
    job.step("charge", charge, copies)  # call-overload ArgumentType
    assert_type(job.step("card", charge, customer, former_name="charge"), int)
    assert_type(job.result_of("child", unannotated.start()), int)
    assert_type(job.step_with(attempts=5, backoff="1m")("retried", charge, customer), int)
    assert_type(job.timeout("limited", "1m", charge, customer), int)
    return customer


@jobs.task
def unannotated(job: Any) -> int:
    return 1


@awaited.task
async def crawl(job: AsyncJob, url: str) -> bytes:
    assert_type(await job.step("count", charge, url), int)
    assert_type(await job.step_with(attempts=5)("retried", fetch, url), bytes)
    assert_type(await job.timeout("limited", 5, fetch, url), bytes)
    assert_type(await job.race("first", a=fetch(url), b=lambda: fetch(url)), "tuple[str, Any]")
    job.sleep("pause", days=1)  # unused-coroutine UnusedCoroutine
    return await job.step("fetch", fetch, url)


def with_threads() -> None:
    assert_type(invoice.start("bob"), Handle[str])
    assert_type(invoice.start(customer="bob", copies=2).result(), str)
    assert_type(invoice.start("bob", 2, id="17", delay=1, priority=2, key="k").result(), str)
    assert_type(invoice.start("bob", id="17").result(), str)
    assert_type(invoice.handle("17").result("1m"), str)
    assert_type(invoice.handle("17").cancel(), bool)
    assert_type(unannotated.start(id="17").result(), int)
    assert_type(invoice.start_with(id="17")("bob", copies=2), Handle[str])
    invoice.start_with(id="17")("bob", copies="2")  # arg-type ArgumentType
    invoice.start(7)  # call-overload ArgumentType
    invoice.start(7, id="17")  # call-overload ArgumentType
    invoice.start(id="17")  # call-overload CallIssue
    invoice.start("bob", priority="high")  # call-overload ArgumentType
    jobs.task(attempts=5)  # call-overload CallIssue


async def with_asyncio() -> None:
    handle = await crawl.start("url", id="17")
    assert_type(await handle.result(), bytes)
    assert_type(await crawl.start_with(delay=1)(url="url"), aio.Handle[bytes])
    assert_type(await handle.retry(), bool)
    assert_type(await awaited.show("17"), "dict[str, Any] | None")
    handle.cancel()  # unused-coroutine UnusedCoroutine

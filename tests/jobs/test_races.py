"""`job.race` and `job.timeout`, with threads and with asyncio."""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from support.local_tasks import deploy, done, either, flaky, jobs, local  # noqa: F401
from support.waiting import until

from concoord._jobs.run.losers import Losers
from concoord.exception import JobFailedError
from concoord.proxy.jobs import AsyncJob

pytestmark = pytest.mark.filterwarnings("error")


def hang(job):
    """Block until the caller has lost its race."""
    if isinstance(job, AsyncJob):
        return asyncio.Event().wait()
    return until(lambda: job.lost)


def test_time_out_is_stored_although_a_later_run_would_be_in_time(jobs, either):
    effects = []

    async def book(job):
        await done(job.step("check", int))
        if not effects:
            await done(hang(job))
        await done(job.step("book", effects.append, "book"))

    async def task(job):
        try:
            await done(job.timeout("booking", 0.1, either(book), job))
        except TimeoutError as error:
            await done(job.step("cancel", effects.append, "cancel"))
            await done(job.sleep("nap"))
            return str(error)

    handle = deploy(jobs, either(task)).start()
    assert (handle.result(), effects) == ("'booking' has not ended within 0.1 s", ["cancel"])


@pytest.mark.parametrize("is_in_time", [False, True])
def test_time_goes_on_while_the_job_waits_without_a_worker(jobs, local, either, is_in_time):
    async def approve(job):
        await done(job.sleep("grace", days=1))
        return await done(job.wait_for("approval"))

    async def task(job):
        with contextlib.suppress(TimeoutError):
            return await done(job.timeout("approve", "48h", either(approve), job))

    handle = deploy(jobs, either(task)).start()
    local.advance(days=1)
    local.advance(hours=23)
    assert handle.status() == "waiting"
    if not is_in_time:
        local.objects.advance(hours=2)
    handle.signal("approval", "carol")
    assert handle.result() == ("carol" if is_in_time else None)


def test_retry_after_a_time_out_has_the_whole_time_again(jobs, local, either):
    check = Mock(return_value=None)

    async def approve(job):
        await done(job.step("check", check))
        return await done(job.wait_for("approval")), job.attempt

    async def task(job):
        return await done(job.timeout("approve", 60, either(approve), job))

    handle = deploy(jobs, either(task)).start()
    local.advance(61)
    assert handle.retry()
    local.advance(59)
    handle.signal("approval", "carol")
    assert (handle.result(), check.call_count) == (("carol", 2), 1)


def test_winner_is_stored_and_the_loser_begins_no_further_step(jobs, either):
    calls = []
    has_lost = threading.Event()
    has_race_ended = threading.Event()

    def outlast_the_race(job):
        # A thread that stops at once may end its step before the race has listed its losers.
        calls.append("slow")
        return hang(job) if isinstance(job, AsyncJob) else hang(job) and has_race_ended.wait(30)

    async def slow(job):
        try:
            await done(job.step("get", outlast_the_race, job))
        finally:
            try:
                await done(job.step("next", calls.append, "next"))
            finally:
                has_lost.set()

    async def fast(job):
        while not calls:
            await done(asyncio.sleep(0) if isinstance(job, AsyncJob) else until(lambda: calls))
        return await done(job.step("get", lambda: calls.append("fast") or 7))

    async def task(job):
        won = await done(job.race("r", a=lambda: either(slow)(job), b=lambda: either(fast)(job)))
        has_race_ended.set()
        assert has_lost.wait(30)
        await done(job.sleep("nap"))
        return won

    handle = deploy(jobs, either(task)).start()
    assert (handle.result(), calls) == (("b", 7), ["slow", "fast"])
    kinds = {it["name"]: it["kind"] for it in jobs.show(handle.id)["steps"]}
    assert kinds == {"r/b/get": "step", "r": "step", "r/a/get": "cancellation", "nap": "sleep"}


@pytest.fixture
def linger(monkeypatch):
    """Return two helpers for a loser whose step is still running when its race ends.

    `step` performs a step that has its effect only once the job is waiting for it. `lose` runs a
    function in a race that the function loses as soon as that step has begun.
    """

    def are_working(losers):
        if answer := ask(losers):
            is_awaited.set()
        return answer

    def work(effects):
        has_begun.set()
        assert is_awaited.wait(30)
        is_awaited.clear()
        effects.append("book")

    def step(job, effects):
        if isinstance(job, AsyncJob):
            return job.step("book", asyncio.to_thread, work, effects)
        return job.step("book", work, effects)

    def give_up():
        assert has_begun.wait(30)
        raise TimeoutError

    def lose(job, branch):
        late = (lambda: asyncio.to_thread(give_up)) if isinstance(job, AsyncJob) else give_up
        return job.race("booking", book=branch, late=late)

    has_begun = threading.Event()
    is_awaited = threading.Event()
    ask = Losers.are_working.fget
    monkeypatch.setattr(Losers, "are_working", property(are_working))
    return SimpleNamespace(step=step, lose=lose)


@pytest.mark.parametrize("then", ["step", "sleep", "return", "raise"])
def test_job_goes_on_only_after_the_running_step_of_a_loser(jobs, either, linger, then):
    effects = []

    async def task(job):
        with contextlib.suppress(*[TimeoutError][then == "raise" :]):
            await done(linger.lose(job, lambda: linger.step(job, effects)))
        if then == "sleep":
            await done(job.sleep("nap"))
        if then != "return":
            await done(job.step("cancel", effects.append, "cancel"))

    with contextlib.suppress(*[JobFailedError][then != "raise" :]):
        deploy(jobs, either(task)).start().result()
    assert effects == ["book", "cancel"][: 1 if then in ("return", "raise") else 2]


def test_steps_that_a_loser_has_submitted_to_a_pool_count_as_steps_of_the_loser(jobs, linger):
    effects = []

    def book(job):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(contextvars.copy_context().run, linger.step, job, effects)
            pool.submit(contextvars.copy_context().run, job.step, "mail", effects.append, "mail")

    def task(job):
        with contextlib.suppress(TimeoutError):
            linger.lose(job, lambda: book(job))
        job.step("cancel", effects.append, "cancel")

    deploy(jobs, task).start().result()
    assert effects == ["book", "cancel"]


def test_step_is_refused_if_its_thread_may_belong_to_a_branch(jobs):
    def book(job):
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(job.step, "book", effects.append, "book").result()

    effects = []
    with pytest.raises(JobFailedError, match=r"asks for 'book' .*copy_context"):
        deploy(jobs, lambda job: job.timeout("booking", 60, book, job)).start().result()
    assert not effects


def test_steps_of_a_pool_may_follow_a_race(jobs):
    def task(job):
        job.race("r", quick=int, slow=lambda: job.wait_for("never"))
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(job.step, "after", int).result()

    assert deploy(jobs, task).start().result() == 0


@pytest.mark.parametrize("backoff", [0, 1])
def test_time_out_tries_its_function_again(jobs, local, either, backoff):
    login, fetch = Mock(return_value=None), flaky(OSError(), OSError())

    async def get(job):
        await done(job.step("login", login))
        return fetch()

    async def task(job):
        return await done(job.timeout("get", 60, either(get), job))

    handle = deploy(jobs, either(task), backoff=backoff).start()
    for _ in range(2):
        local.advance(2)
    assert (handle.result(), login.call_count) == ("paid", 1)


@pytest.mark.parametrize("first", ["yes", "no"])
def test_first_signal_wins_and_the_other_one_can_still_be_awaited(jobs, local, either, first):
    async def task(job):
        waits = {it: lambda it=it: job.wait_for(it) for it in ("yes", "no")}
        return await done(job.race("answer", **waits)), await done(job.wait_for(second))

    second = "no" if first == "yes" else "yes"
    handle = deploy(jobs, either(task)).start()
    local.run()
    assert handle.signal(first, 1)
    assert handle.signal(second, 2)
    assert handle.result() == ((first, 1), 2)


def test_race_raises_the_exception_of_its_winner(jobs, either):
    card = flaky(OSError())

    async def task(job):
        pay = lambda: job.step("card", card)  # noqa: E731
        return await done(job.race("r", pay=pay, stop=lambda: job.wait_for("stop"))), job.attempt

    handle = deploy(jobs, either(task), max_attempts=1).start()
    with pytest.raises(JobFailedError, match=r"OSError$"):
        handle.result()
    assert (handle.retry(), handle.result()) == (True, (("pay", "paid"), 2))
    assert all(it["ended"] for it in jobs.show(handle.id)["steps"])


def test_steps_and_keys_of_different_races_differ(jobs, either):
    async def task(job):
        found = []
        for page in "ab":
            found.append(await done(job.timeout(page, 60, job.step, "get", lambda: job.step_key)))
            found.append(await done(job.timeout(page * 2, 60, lambda: job.step_key)))
            await done(job.sleep(f"nap {page}"))
        return found

    assert len(set(deploy(jobs, either(task)).start().result())) == 4


def test_time_out_inside_a_step_uses_the_clock_of_the_worker(jobs, either):
    async def task(job):
        await done(job.step("outer", job.timeout, "limit", 0.01, hang, job))

    with pytest.raises(JobFailedError, match="TimeoutError: 'limit' has not ended"):
        deploy(jobs, either(task)).start().result()


def test_coroutines_can_be_branches(jobs):
    async def task(job):
        won = await job.race("r", a=job.sleep("a", 60), b=job.timeout("t", 60, job.step, "b", int))
        last = await job.timeout("t", 60, job.step("c", str))
        await job.sleep("nap")
        return *won, last

    assert deploy(jobs, task).start().result() == ("b", 0, "")


@pytest.mark.parametrize(
    ("task", "text"),
    [
        (lambda job: job.race("r"), "needs 1 to 100 branches"),
        (lambda job: job.race("r", a=7), "must be a function"),
        (lambda job: job.race("r", a=object), "the result of 'r' can't be stored"),
        (lambda job: [job.race("r", a=int) for _ in "12"], "two steps with the name 'r'"),
    ],
    ids=range(4),
)
def test_wrong_use_of_race_gives_a_clear_error(jobs, task, text):
    with pytest.raises(JobFailedError, match=text):
        deploy(jobs, task).start().result()

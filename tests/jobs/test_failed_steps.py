"""How a step retries, when its failure is final, and when `retry` runs the step again."""

# ruff: noqa: F811 - fixtures

import asyncio
import atexit
import contextlib
import contextvars
import email.message
import io
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pydantic
import pytest
from support.local_tasks import deploy, done, either, flaky, jobs, local  # noqa: F401
from support.waiting import until

from concoord import Caller, aio, encode
from concoord._jobs.run import ledger, run
from concoord.exception import FatalJobError, JobFailedError, RefusedError
from concoord.proxy.jobs import AsyncJob, Jobs


def order(effects, ending):
    def ship():
        if "refund" not in effects:
            raise ConnectionError
        effects.append("ship")

    async def task(job):
        await done(job.step("charge", effects.append, "charge"))
        try:
            await done(job.step("ship", ship))
            return
        except ConnectionError as error:
            caught = error
            await done(job.step("refund", effects.append, "refund"))
            if ending == "raise":
                raise
        if ending == "from":
            raise RuntimeError from caught
        await done(job.sleep("nap"))
        raise caught

    return task


@pytest.mark.parametrize("ending", ["raise", "from", "after a sleep"])
def test_job_that_has_refunded_ships_only_if_an_operator_says_so(jobs, either, ending):
    effects = []
    handle = deploy(jobs, either(order(effects, ending))).start()
    advice = r"'ship' is final, since '(refund|nap)'.*failed_steps"
    with pytest.raises(JobFailedError, match=advice):
        handle.result()
    with pytest.raises(RefusedError, match=advice):
        handle.retry()
    shown = jobs.show(handle.id)
    assert (effects, shown["attempt"], shown["state"]) == (["charge", "refund"], 1, "dead")
    assert handle.retry(failed_steps=True)
    assert (handle.result(), effects) == (None, ["charge", "refund", "ship"])
    assert not handle.retry(failed_steps=True)


def test_passing_error_does_not_reach_the_handler(jobs, either):
    model, release = flaky(*(OSError() for _ in range(4))), Mock()

    async def task(job):
        try:
            return await done(job.step("model", model))
        except Exception:
            await done(job.step("release", release))
            raise

    assert deploy(jobs, either(task), max_attempts=5).start().result() == "paid"
    assert not release.called


@pytest.mark.parametrize("backoff", [0, 1])
def test_uncaught_failure_ends_the_job_and_a_retry_gives_the_step_all_its_tries_again(
    jobs, local, either, backoff
):
    tries = []

    def pay(job):
        tries.append(job.attempt)
        raise OSError(f"try {job.attempt}")

    async def task(job):
        await done(job.step("before", tries.append, "before"))
        await done(job.step("pay", pay, job))

    handle = deploy(jobs, either(task), backoff=backoff).start()
    for attempt in 1, 2:
        for _ in range(3):
            local.advance(2)
        shown = jobs.show(handle.id)
        assert (shown["state"], shown["error"]) == ("dead", "OSError: try 3")
        assert (shown["attempt"], tries) == (attempt, ["before", *[1, 2, 3] * attempt])
        assert jobs.counts()["totals"]["failed"] == 3 * attempt
        assert handle.retry()


def test_job_that_waits_for_its_next_try_shows_the_error_and_frees_its_slot(jobs, local, either):
    async def task(job, function):
        return await done(job.step("pay", functions[function]))

    functions = {"flaky": flaky(OSError("the bank is down")), "plain": int}
    task = deploy(jobs, either(task), backoff="1h", concurrency=1)
    first, second = task.start("flaky", key="ada"), task.start("plain", key="ada")
    assert (second.result(), first.status()) == (0, "sleeping")
    shown = jobs.show(first.id)
    assert shown["error"] == "OSError: the bank is down"
    assert "Traceback" in shown["attempts"][0]["traceback"]
    assert [(it["name"], it["kind"]) for it in shown["steps"]] == [
        ("pay", "retry"),
        ("pay", "pause"),
    ]
    local.advance(hours=1)
    assert first.result() == "paid"


def test_tries_of_a_step_take_no_room_in_the_job(jobs, local, monkeypatch):
    monkeypatch.setattr("concoord.object._jobsteps.STEPS_MAX", 2)
    poll = flaky(*(OSError("x" * 500_000) for _ in range(9)))
    task = deploy(jobs, lambda job: job.step("poll", poll), max_attempts=10, backoff=1)
    handle = task.start()
    for _ in range(9):
        local.advance(hours=1)
    assert handle.result() == "paid"


@pytest.mark.parametrize(
    "create", [Jobs, aio.Jobs, lambda *_, **it: Jobs("127.0.0.1:1").task(**it)(lambda job: None)]
)
def test_strict_steps_is_no_option(create):
    with pytest.raises(TypeError, match=r"strict_steps|takes no arguments"):
        create("127.0.0.1:1", strict_steps=False)


def lose_worker(local):
    """Let the worker die in the function of a step."""
    local.objects.end_session()
    local.objects.caller = Caller(session=local.objects.caller.session + 1)


def test_try_that_has_lost_its_worker_counts(jobs, local):
    tries = []

    def note(job, name):
        tries.append((name, job.attempt))
        if len(tries) == 2:
            lose_worker(local)

    deploy(jobs, lambda job: [job.step(it, note, job, it) for it in "abc"]).start().result()
    assert tries == [("a", 1), ("b", 1), ("b", 2), ("c", 1)]


def test_retry_keeps_a_failure_whose_refund_has_only_begun(jobs, local):
    ship = Mock(side_effect=FatalJobError)
    refund = Mock(side_effect=lambda: refund.call_count == 1 and lose_worker(local))

    def task(job):
        try:
            job.step("ship", ship)
        except FatalJobError:
            job.step("refund", refund)

    handle = deploy(jobs, task, max_attempts=1).start()
    with pytest.raises(JobFailedError, match="the worker has died"):
        handle.result()
    assert (handle.retry(), handle.result()) == (True, None)
    assert (ship.call_count, refund.call_count) == (1, 2)


def test_retry_repeats_a_failed_refund_but_not_the_failure_before_it(jobs):
    ship, refund = flaky(OSError()), flaky(OSError())

    def task(job):
        try:
            job.step("ship", ship)
        except OSError:
            return job.step("refund", refund)

    handle = deploy(jobs, task, max_attempts=1).start()
    with pytest.raises(JobFailedError):
        handle.result()
    assert (handle.retry(), handle.result(), ship.call_count) == (True, "paid", 1)


def test_own_exception_of_the_task_uses_attempts_but_no_further_tries(jobs):
    card = flaky(*(OSError() for _ in range(3)))

    def task(job):
        with contextlib.suppress(OSError):
            return job.step("card", card)
        raise ValueError("not paid")

    handle = deploy(jobs, task).start()
    with pytest.raises(JobFailedError, match=r"not paid$"):
        handle.result()
    assert (card.call_count, jobs.show(handle.id)["attempt"]) == (3, 3)
    assert (handle.retry(), handle.result()) == (True, "paid")


def test_stored_failure_stays_final_if_the_task_gets_more_attempts(jobs, local):
    ship = flaky(OSError())

    def task(job):
        try:
            return job.step("ship", ship)
        except OSError:
            job.sleep("nap", 5)

    handle = deploy(jobs, task, max_attempts=1).start()
    local.run()
    deploy(jobs, task, max_attempts=5)
    local.advance(5)
    assert (handle.result(), ship.call_count) == (None, 1)


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_outer_step_does_not_repeat_the_final_failure_of_an_inner_one(jobs, either, is_wrapped):
    calls = []

    def inner(job):
        calls.append(f"inner {job.attempt}")
        raise OSError

    async def outer(job):
        calls.append(f"outer {job.attempt}")
        try:
            await done(job.step("inner", inner, job))
        except OSError as error:
            if is_wrapped:
                raise ValueError from error
            raise

    async def task(job):
        await done(job.step("outer", either(outer), job))

    handle = deploy(jobs, either(task), backoff="1h").start()
    with pytest.raises(JobFailedError):
        handle.result()
    assert calls == ["outer 1", "inner 1", "inner 2", "inner 3"]
    assert handle.retry()
    with pytest.raises(JobFailedError):
        handle.result()
    assert len(calls) == 8


@pytest.mark.parametrize("backoff", [0, 1])
def test_step_tries_again_after_a_time_out_in_its_function(jobs, local, either, backoff):
    def fetch(job, is_slow):
        if not is_slow:
            return "page"
        return asyncio.Event().wait() if isinstance(job, AsyncJob) else until(lambda: job.lost)

    async def get(job):
        is_slow = job.attempt == 1
        seconds = 0.01 if is_slow else 60
        return await done(job.timeout("limit", seconds, job.step, "fetch", fetch, job, is_slow))

    async def task(job):
        return await done(job.step("get", either(get), job))

    handle = deploy(jobs, either(task), backoff=backoff).start()
    local.advance(1)
    assert handle.result() == "page"


@pytest.mark.parametrize("handler", [["cancel"], ["cancel", "notify"]], ids=len)
def test_run_begins_no_step_if_an_earlier_asyncio_time_out_does_not_recur(jobs, local, handler):
    effects = []

    async def book(job):
        if not effects:
            await asyncio.Event().wait()
        await job.step("book", effects.append, "book")

    async def task(job):
        try:
            await asyncio.wait_for(book(job), 60 if effects else 0.1)
        except TimeoutError:
            await asyncio.gather(*(job.step(it, effects.append, it) for it in handler))
            raise OSError from None

    handle = deploy(jobs, task).start()
    local.run()
    assert effects == handler
    assert "use job.timeout" in jobs.show(handle.id)["waits_for"]


def test_new_step_waits_for_an_earlier_asyncio_time_out_to_recur(jobs, monkeypatch):
    effects = []

    async def book(job):
        if not effects:
            await asyncio.Event().wait()
        await job.step("book", effects.append, "book")

    async def task(job):
        try:
            await asyncio.wait_for(book(job), 0.1)
        except TimeoutError:
            await job.step("cancel", effects.append, "cancel")
        await job.sleep("nap")

    monkeypatch.setattr(ledger.Ledger, "saved_seconds", lambda _: 9)
    assert (deploy(jobs, task).start().result(), effects) == (None, ["cancel"])


@pytest.mark.parametrize("is_beside", [False, True])
def test_task_that_ends_without_a_stored_step_gets_a_warning(jobs, is_beside):
    async def task(job):
        beside = [job.step("pack", asyncio.sleep, 0.05)] if is_beside else []
        if job.attempt == 1:
            await asyncio.gather(*beside, cancel(job))
            raise OSError
        await asyncio.gather(*beside)

    async def cancel(job):
        await asyncio.sleep(0.01)
        await job.step("cancel", int)

    handle = deploy(jobs, task).start()
    handle.result()
    assert "ended without the stored step 'cancel'" in jobs.show(handle.id)["warnings"][0]


def test_task_may_return_early_when_its_work_is_done(jobs, local):
    def task(job):
        if pay.called:
            return "paid before"
        job.step("pay", pay)
        return job.sleep("nap", 60)

    pay = flaky()
    handle = deploy(jobs, task).start()
    local.advance(61)
    assert handle.result() == "paid before"


def test_step_that_sleeps_is_called_once(jobs, local, either):
    send = Mock(return_value=None)

    async def mail(job):
        send()
        await done(job.sleep("nap"))

    async def task(job):
        await done(job.step("mail", either(mail), job))

    handle = deploy(jobs, either(task)).start()
    local.advance(hours=1)
    with pytest.raises(JobFailedError, match="'nap' waits inside the step 'mail'"):
        handle.result()
    assert send.call_count == 1


def define_price(monkeypatch, **fields):
    model = pydantic.create_model("Price", __module__=__name__, **fields)
    monkeypatch.setitem(globals(), "Price", model)
    return model


def test_job_whose_inner_step_does_not_fit_is_declined_before_any_call(jobs, local, monkeypatch):
    def outer(job):
        calls.append(job.attempt)
        return job.step("inner", model, amount=7).amount / (job.attempt - 1)

    calls = []
    model = define_price(monkeypatch, amount=(int, ...))
    task = deploy(jobs, lambda job: job.step("outer", outer, job), backoff=1)
    handle = task.start()
    local.run()
    define_price(monkeypatch, cents=(int, ...))
    for _ in range(3):
        local.advance(60)
    assert (calls, handle.status()) == ([1], "sleeping")
    monkeypatch.setitem(globals(), "Price", model)
    local.objects.advance(60)
    assert (handle.result(), calls) == (7, [1, 2])


def test_job_dies_if_an_unfit_inner_result_is_noticed_only_inside_its_outer_step(
    jobs, local, monkeypatch
):
    async def task(job):
        async def outer():
            calls.append(job.attempt)
            await job.step("inner", model, amount=7)
            has_inner.set()
            await has_other_step.wait()
            raise OSError

        async def other_part():
            await job.step("b", has_inner.wait)
            has_other_step.set()

        has_inner = asyncio.Event()
        has_other_step = asyncio.Event()
        await asyncio.gather(job.step("outer", outer), other_part())

    calls = []
    model = define_price(monkeypatch, amount=(int, ...))
    handle = deploy(jobs, task, backoff=1).start()
    local.run()
    define_price(monkeypatch, cents=(int, ...))
    for _ in range(3):
        local.advance(60)
    assert (calls, handle.status()) == ([1, 2], "dead")


@pytest.mark.parametrize("removed", ["first", "second"])
def test_step_of_a_gather_may_be_removed_from_the_code(jobs, local, removed):
    async def task(job):
        await asyncio.gather(*(job.step(it, functions[it]) for it in list(functions)))
        await job.sleep("nap", 5)
        await job.step("new", int)

    async def last():
        await asyncio.sleep(0.05)

    functions = {"first": int, "second": int, "last": last}
    handle = deploy(jobs, task).start()
    local.run()
    del functions[removed]
    local.advance(10)
    assert handle.status() == "done"


def test_result_that_can_not_be_read_counts_only_if_the_task_asks_for_it(jobs, local, monkeypatch):
    async def task(job):
        beside = [] if pay.called else [job.step("old", bytes, 7)]
        await asyncio.gather(job.step("kept", int), *beside, job.step("pay", pay_later))

    async def pay_later():
        await asyncio.sleep(0.05)
        pay()

    def refusing(encoded):
        if encoded == encode(bytes(7)):
            raise ImportError
        return read(encoded)

    pay = flaky(OSError())
    read = run.read_stored
    handle = deploy(jobs, task, backoff=5).start()
    local.run()
    monkeypatch.setattr(run, "read_stored", refusing)
    local.advance(10)
    assert handle.status() == "done"


def notifying(send):
    async def task(job):
        failed = []
        for who in "ann", "bob":
            try:
                await done(job.step(who, send[who]))
            except ConnectionError:
                failed.append(who)
        if failed:
            raise RuntimeError(f"not sent to {failed}")

    return task


def test_job_that_dies_of_a_caught_failure_names_the_remedy(jobs, either):
    send = {"ann": flaky(ConnectionError()), "bob": flaky()}
    handle = deploy(jobs, either(notifying(send)), max_attempts=1).start()
    remedy = r"not sent .* 'ann' is final.*failed_steps=True"
    with pytest.raises(JobFailedError, match=remedy):
        handle.result()
    assert (handle.retry(failed_steps=True), handle.result()) == (True, None)
    assert [it.call_count for it in send.values()] == [2, 1]


def test_task_keeps_a_caught_failure(jobs):
    card = flaky(OSError())

    def task(job):
        with contextlib.suppress(OSError):
            job.step_with(attempts=1)("card", card)
        return job.step("debit", debit)

    debit = flaky(OSError())
    assert deploy(jobs, task).start().result() == "paid"
    assert card.call_count == 1


def test_task_declines_a_job_whose_stored_step_it_skips(jobs, local):
    def code_with(step_name):
        return lambda job: (job.step(step_name, int), job.sleep("pause", 10))

    handle = deploy(jobs, code_with("card")).start()
    local.advance(1)
    deploy(jobs, code_with("renamed"))
    local.advance(10)
    assert "skipped the stored step 'card'" in jobs.show(handle.id)["waits_for"]


def test_wrong_arguments_fail_the_job_only_after_other_workers_had_time(jobs, local):
    deploy(jobs, lambda job, one: None, max_attempts=1)
    handle = jobs.start("task", [1, 2])
    local.run()
    assert handle.status() == "sleeping"
    while handle.status() != "dead":
        local.advance(300)
    with pytest.raises(JobFailedError, match="TypeError: the arguments don't fit the task"):
        handle.result()


def too_many_requests():
    headers = email.message.Message()
    headers["Retry-After"] = "5"
    headers.status = 429
    error = urllib.error.HTTPError("url", 429, "slow down", headers, io.BytesIO(b"5"))
    # Python 3.14 warns of an `HTTPError` that is never closed.
    atexit.register(error.close)
    return error


def with_opaque_part():
    error = OSError()
    error.pause = iter([5])
    return error


USES = pytest.mark.parametrize(
    ("failure", "seconds_of"),
    [
        (too_many_requests, lambda it: int(it.headers["Retry-After"])),
        (too_many_requests, lambda it: int(it.headers.get("Retry-After"))),
        (too_many_requests, lambda it: 5 * len(it.headers)),
        (too_many_requests, lambda it: int(it.read())),
        (with_opaque_part, lambda it: next(it.pause)),
    ],
    ids=range(5),
)


def fetching(fetch, seconds_of):
    async def task(job):
        try:
            return await done(job.step_with(attempts=1)("get", fetch))
        except OSError as error:
            await done(job.sleep("pause", seconds_of(error)))
            await done(job.sleep("more", 5))
            return await done(job.step("again", fetch))

    return task


@USES
def test_task_is_told_that_its_exception_is_a_partial_copy(jobs, local, failure, seconds_of):
    fetch = flaky(failure())
    handle = deploy(jobs, fetching(fetch, seconds_of)).start()
    local.advance(5)
    with pytest.raises(JobFailedError, match=r"the step 'get' .* catch it inside the step"):
        handle.result()
    assert fetch.call_count == 1


def test_partly_stored_failure_is_not_retried_when_a_step_in_its_handler_fails(jobs):
    card = flaky(too_many_requests())
    debit = Mock(side_effect=lambda: int("1" if debit.call_count > 2 else "one"))

    def pay(job):
        try:
            return job.step_with(attempts=1)("card", card)
        except OSError:
            return job.step("debit", debit)

    assert (deploy(jobs, pay).start().result(), card.call_count) == (1, 1)


def test_step_with_retries_sleeps_between_its_tries(jobs, local, either):
    card = flaky(OSError(), OSError())
    keys = set()

    async def task(job):
        step = job.step_with(attempts=3, backoff="1m")
        paid = await done(step("card", lambda it: keys.add(job.step_key) or card(it), it=7))
        await done(job.sleep("nap"))
        return paid

    handle = deploy(jobs, either(task), max_attempts=1).start()
    for seconds, calls in (29, 1), (31, 2), (59, 2):
        local.advance(seconds)
        assert (handle.status(), card.call_count) == ("sleeping", calls)
    local.advance(61)
    assert (handle.result(), card.call_count, len(keys)) == ("paid", 3, 1)
    card.assert_called_with(7)


def test_handler_sees_only_the_last_failure_of_a_step_with_retries(jobs, either):
    ship = flaky(OSError(1), OSError(2))
    refund = Mock(return_value=None)

    async def task(job):
        try:
            await done(job.step_with(attempts=2, backoff=0)("ship", ship))
        except OSError as error:
            await done(job.step("refund", refund, *error.args))
            raise

    with pytest.raises(JobFailedError, match="is final"):
        deploy(jobs, either(task)).start().result()
    refund.assert_called_once_with(2)


def test_fatal_error_is_not_retried_by_its_step(jobs):
    card = flaky(FatalJobError("stolen"))
    with pytest.raises(JobFailedError, match="stolen"):
        deploy(jobs, lambda job: job.step_with()("card", card)).start().result()


def test_retries_inside_a_step_keep_the_job_on_its_worker(jobs):
    card = flaky(OSError())
    task = deploy(
        jobs,
        lambda job: job.step("outer", job.step_with(backoff=0.001), "card", card),
    )
    assert task.start().result() == "paid"


@pytest.mark.parametrize("backoff", [0, 1])
@pytest.mark.parametrize("form", ["timeout", "step", "step in a timeout"])
def test_inner_steps_retry_by_themselves_and_the_next_try_replays_them(
    jobs, local, either, backoff, form
):
    login = Mock(return_value=None)
    fetch, parse = flaky(OSError(), OSError()), flaky(ValueError())
    forms = {
        "timeout": lambda job: job.timeout("limit", 60, fetch),
        "step": lambda job: job.step("fetch", fetch),
        "step in a timeout": lambda job: job.timeout("limit", 60, job.step, "fetch", fetch),
    }

    async def get(job):
        await done(job.step("login", login))
        return await done(forms[form](job)), parse(), job.attempt

    async def task(job):
        return await done(job.step_with(backoff=backoff)("get", either(get), job))

    handle = deploy(jobs, either(task)).start()
    for _ in range(4):
        local.advance(2)
    assert (handle.result(), login.call_count) == (("paid", "paid", 2), 1)
    assert not jobs.show(handle.id)["warnings"]


@pytest.mark.parametrize("has_context", [False, True])
@pytest.mark.parametrize("backoff", [0, 0.05])
def test_inner_steps_may_run_in_a_pool(jobs, local, has_context, backoff):
    parts = {"a": flaky(), "b": flaky(OSError())}
    parse = flaky(ValueError())

    def get(job):
        with ThreadPoolExecutor() as pool:
            context = contextvars.copy_context if has_context else contextvars.Context
            pending = [pool.submit(context().run, job.step, *it) for it in parts.items()]
            return [*(it.result() for it in pending), parse()]

    handle = deploy(jobs, lambda job: job.step("get", get, job), backoff=backoff).start()
    local.advance(1)
    assert (handle.result(), jobs.show(handle.id)["warnings"]) == (["paid"] * 3, [])


@pytest.mark.parametrize("backoff", [0, 1])
def test_next_try_keeps_a_final_inner_failure(jobs, local, either, backoff):
    effects = []

    async def task(job):
        await done(job.step_with(backoff=backoff)("order", either(order(effects, "raise")), job))

    handle = deploy(jobs, either(task)).start()
    for _ in range(4):
        local.advance(2)
    with pytest.raises(JobFailedError, match="is final"):
        handle.result()
    assert effects == ["charge", "refund"]


@pytest.mark.filterwarnings("error::concoord.exception.ConcoordWarning")
def test_job_with_failures_and_results_gives_no_warning_about_its_keys(jobs):
    def task(job):
        with contextlib.suppress(OSError):
            job.step("card", flaky(OSError()))
        return job.step("debit", int)

    assert deploy(jobs, task, max_attempts=1).start().result() == 0


def test_child_that_uses_an_id_again_has_the_same_keys_only_if_it_is_the_same_job(jobs, local):
    keys = []
    for name in "pay", "refund":
        jobs.task(name=name)(lambda job, _: job.step("send", lambda: keys.append(job.step_key)))

    def start(job):
        name, amount = [("pay", 10), ("pay", 20), ("refund", 10), ("pay", 10)][job.attempt - 1]
        jobs.start(name, [amount], id="bob")
        raise OSError

    deploy(
        jobs, lambda job: job.step("start", start, job), backoff=1, max_backoff=1, max_attempts=4
    ).start()
    for _ in range(4):
        local.run()
        assert jobs.handle("bob").delete()
        local.objects.advance(1)
    assert (len(set(keys)), keys[0]) == (3, keys[3])


@pytest.mark.parametrize("options", [{"attempts": 0}, {"attempts": 2.5}, {"backoff": -1}])
def test_wrong_retries_are_refused(jobs, options):
    with pytest.raises(JobFailedError, match=next(iter(options))):
        deploy(jobs, lambda job: job.step_with(**options)).start().result()


@pytest.mark.parametrize("backoff", [0, 1])
@pytest.mark.parametrize("has_slept", [False, True])
@pytest.mark.parametrize("first", ["order", "other order", None])
def test_inner_step_does_not_get_the_failure_of_an_earlier_use_of_its_name(
    jobs, local, either, first, has_slept, backoff
):
    ship, rest = flaky(OSError()), flaky(ValueError())

    async def order(job):
        return await done(job.step_with(attempts=1)("ship", ship)), rest()

    async def task(job):
        with contextlib.suppress(OSError):
            await done(job.step(first, either(order), job) if first else order(job))
        if has_slept:
            await done(job.sleep("nap"))
        return await done(job.step("order", either(order), job))

    handle = deploy(jobs, either(task), backoff=backoff).start()
    local.advance(1)
    assert (handle.result(), ship.call_count) == (("paid", "paid"), 2)


def test_step_has_the_options_of_its_task_that_it_does_not_change(jobs):
    card = flaky(*(OSError() for _ in range(4)))
    task = deploy(jobs, lambda job: job.step_with(backoff=0)("card", card), max_attempts=5)
    assert task.start().result() == "paid"


@pytest.mark.parametrize("form", ["step", "timeout"])
def test_function_that_awaits_something_cancelled_fails_like_any_other(jobs, form):
    async def ship():
        calls.append("ship")
        future = asyncio.get_running_loop().create_future()
        future.cancel()
        await future

    async def task(job):
        try:
            await (job.step("ship", ship) if form == "step" else job.timeout("ship", 600, ship))
        except RuntimeError:
            await job.step("refund", calls.append, "refund")

    calls = []
    deploy(jobs, task, max_attempts=3).start().result()
    assert calls == ["ship", "ship", "ship", "refund"]


def test_retry_names_the_final_failure_of_a_renamed_step(jobs, local):
    def task(job):
        try:
            job.step(name, flaky(OSError()), **options)
        finally:
            job.wait_for("go")

    name, options = "ship", {}
    handle = deploy(jobs, task, max_attempts=1).start()
    local.run()
    name, options = "send", {"former_name": "ship"}
    handle.signal("go")
    with pytest.raises(JobFailedError, match="failed_steps=True"):
        handle.result()

"""When a step's failure is final, when the step runs again, and which warnings the job gets."""

# ruff: noqa: F811 - fixtures

import asyncio
import atexit
import contextlib
import email.message
import io
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pydantic
import pytest
from support.local_tasks import deploy, done, either, flaky, jobs, local  # noqa: F401

from concoord import aio, encode
from concoord._jobs import ledger, run
from concoord.exception import FatalJobError, JobFailedError
from concoord.proxy.jobs import Jobs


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


ENDINGS = pytest.mark.parametrize("ending", ["raise", "from", "after a sleep"])


@ENDINGS
def test_strict_job_that_has_refunded_ships_only_if_an_operator_says_so(jobs, either, ending):
    effects = []
    handle = deploy(jobs, either(order(effects, ending)), strict_steps=True).start()
    for attempt in 1, 2:
        with pytest.raises(JobFailedError, match=r"'ship' is final, since 'refund'.*failed_steps"):
            handle.result()
        assert (effects, jobs.show(handle.id)["attempt"]) == (["charge", "refund"], attempt)
        assert handle.retry(failed_steps=attempt == 2)
    assert (handle.result(), effects) == (None, ["charge", "refund", "ship"])
    assert not handle.retry(failed_steps=True)


@ENDINGS
def test_job_without_strict_steps_refunds_and_ships_with_a_warning(jobs, either, ending):
    effects = []
    handle = deploy(jobs, either(order(effects, ending))).start()
    assert (handle.result(), effects) == (None, ["charge", "refund", "ship"])
    before, after = jobs.show(handle.id)["warnings"]
    assert "'ship' will run again, although 'refund' has begun" in before
    assert "ended without the stored step 'refund'" in after


@pytest.mark.parametrize("proxy", [Jobs, aio.Jobs])
def test_queue_sets_the_default_of_strict_steps_for_its_tasks(proxy):
    strict = proxy("127.0.0.1:1", strict_steps=True)
    strict.connect_to("127.0.0.1:2")
    assert strict.task(name="a")(lambda job: None).strict_steps
    assert not strict.task(name="b", strict_steps=False)(lambda job: None).strict_steps
    assert not proxy("127.0.0.1:1").task(lambda job: None).strict_steps


def test_strict_job_retries_a_failure_that_no_step_has_followed(jobs):
    card = flaky(*(OSError() for _ in range(3)))

    async def pay(job):
        with contextlib.suppress(OSError):
            return await job.step("card", card)
        return await job.step("card", card)

    async def pack(job):
        await job.step("pack", asyncio.sleep, 0.01)
        await job.step("label", int)

    async def task(job):
        return await asyncio.gather(pay(job), pack(job))

    assert deploy(jobs, task, strict_steps=True).start().result() == ["paid", None]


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

    handle = deploy(jobs, task, strict_steps=True).start()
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
    assert (deploy(jobs, task, strict_steps=True).start().result(), effects) == (None, ["cancel"])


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

    handle = deploy(jobs, task, strict_steps=True).start()
    handle.result()
    assert "ended without the stored step 'cancel'" in jobs.show(handle.id)["warnings"][0]


def test_strict_step_that_sleeps_is_called_once(jobs, local, either):
    send = Mock(return_value=None)

    async def mail(job):
        send()
        await done(job.sleep("nap"))

    async def task(job):
        await done(job.step("mail", either(mail), job))

    handle = deploy(jobs, either(task), strict_steps=True).start()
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
    task = deploy(jobs, lambda job: job.step("outer", outer, job), strict_steps=True, backoff=1)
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
    handle = deploy(jobs, task, strict_steps=True, backoff=1).start()
    local.run()
    define_price(monkeypatch, cents=(int, ...))
    for _ in range(3):
        local.advance(60)
    assert (calls, handle.status()) == ([1, 2], "dead")


@pytest.mark.parametrize("is_strict", [False, True])
@pytest.mark.parametrize("removed", ["first", "second"])
def test_step_of_a_gather_may_be_removed_from_the_code(jobs, local, is_strict, removed):
    async def task(job):
        await asyncio.gather(*(job.step(it, functions[it]) for it in list(functions)))
        await job.sleep("nap", 5)
        await job.step("new", int)

    async def last():
        await asyncio.sleep(0.05)

    functions = {"first": int, "second": int, "last": last}
    handle = deploy(jobs, task, strict_steps=is_strict).start()
    local.run()
    del functions[removed]
    local.advance(10)
    assert handle.status() == "done"


@pytest.mark.parametrize("is_strict", [False, True])
def test_result_that_can_not_be_read_counts_only_if_the_task_asks_for_it(
    jobs, local, monkeypatch, is_strict
):
    async def task(job):
        beside = [job.step("old", bytes, 7)] if job.attempt == 1 else []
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
    handle = deploy(jobs, task, strict_steps=is_strict, backoff=5).start()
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
    handle = deploy(jobs, either(notifying(send))).start()
    remedy = r"not sent .* 'ann' is stored.*failed_steps=True"
    with pytest.raises(JobFailedError, match=remedy):
        handle.result()
    assert (handle.retry(failed_steps=True), handle.result()) == (True, None)
    assert [it.call_count for it in send.values()] == [2, 1]


def test_strict_task_keeps_a_caught_failure(jobs):
    card = flaky(OSError())

    def task(job):
        with contextlib.suppress(OSError):
            job.step("card", card)
        return job.step("debit", debit)

    debit = flaky(OSError())
    assert deploy(jobs, task, strict_steps=True).start().result() == "paid"
    assert card.call_count == 1


def test_strict_task_declines_a_job_whose_stored_step_it_skips(jobs, local):
    def code_with(step_name):
        return lambda job: (job.step(step_name, int), job.sleep("pause", 10))

    handle = deploy(jobs, code_with("card"), strict_steps=True).start()
    local.advance(1)
    deploy(jobs, code_with("renamed"), strict_steps=True)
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
            return await done(job.step("get", fetch))
        except OSError as error:
            await done(job.sleep("pause", seconds_of(error)))
            await done(job.sleep("more", 5))
            return await done(job.step("again", fetch))

    return task


@USES
@pytest.mark.parametrize("count", [1, 3])
def test_step_runs_again_if_the_task_needs_more_than_is_stored_of_its_failure(
    jobs, local, either, failure, seconds_of, count
):
    fetch = flaky(*(failure() for _ in range(count)))
    handle = deploy(jobs, either(fetching(fetch, seconds_of)), max_attempts=1).start()
    local.advance(5)
    local.advance(5)
    assert (handle.result(), fetch.call_count) == ("paid", count + 1)
    (warning,) = jobs.show(handle.id)["warnings"]
    assert "the step 'get' runs again" in warning


@USES
def test_strict_task_is_told_that_its_exception_is_a_partial_copy(jobs, local, failure, seconds_of):
    fetch = flaky(failure())
    handle = deploy(jobs, fetching(fetch, seconds_of), strict_steps=True).start()
    local.advance(5)
    with pytest.raises(JobFailedError, match=r"the step 'get' .* catch it inside the step"):
        handle.result()
    assert fetch.call_count == 1


def test_partly_stored_failure_is_not_retried_when_a_step_in_its_handler_fails(jobs):
    card = flaky(too_many_requests())
    debit = Mock(side_effect=lambda: int("1" if debit.call_count > 2 else "one"))

    def pay(job):
        try:
            return job.step("card", card)
        except OSError:
            return job.step("debit", debit)

    assert (deploy(jobs, pay).start().result(), card.call_count) == (1, 1)


def test_stored_failures_leave_room_in_the_job_for_results(jobs):
    poll = flaky(*(OSError("x" * 16_000) for _ in range(250)))

    def task(job):
        while True:
            with contextlib.suppress(OSError):
                return job.step("poll", poll), len(job.step("get", bytes, 500_000))

    handle = deploy(jobs, task).start()
    assert handle.result() == ("paid", 500_000)
    assert "no room for the failure of 'poll'" in jobs.show(handle.id)["warnings"][0]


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


@pytest.mark.parametrize("backoff", [0, 1])
@pytest.mark.parametrize("is_strict", [False, True])
def test_each_attempt_gives_a_step_all_its_tries(jobs, local, either, backoff, is_strict):
    card = flaky(*(OSError() for _ in range(5)))

    async def task(job):
        return await done(job.step_with(attempts=3, backoff=backoff)("card", card)), job.attempt

    handle = deploy(jobs, either(task), strict_steps=is_strict).start()
    for _ in range(4):
        local.run()
        assert (handle.status() == "done") == (backoff == 0)
        local.objects.advance(2)
    assert (handle.result(), jobs.show(handle.id)["warnings"]) == (("paid", 2), [])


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
        deploy(jobs, either(task), strict_steps=True).start().result()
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
        strict_steps=True,
    )
    assert task.start().result() == "paid"


@pytest.mark.parametrize("backoff", [0, 1])
@pytest.mark.parametrize("form", ["timeout", "step", "step in a timeout"])
@pytest.mark.parametrize("is_strict", [False, True])
def test_each_try_replays_inner_results_and_repeats_what_has_failed(
    jobs, local, either, backoff, form, is_strict
):
    login = Mock(return_value=None)
    fetch = flaky(*(OSError() for _ in range(4)))
    forms = {
        "timeout": lambda job: job.timeout("limit", 60, fetch),
        "step": lambda job: job.step("fetch", fetch),
        "step in a timeout": lambda job: job.timeout("limit", 60, job.step, "fetch", fetch),
    }

    async def get(job):
        await done(job.step("login", login))
        return await done(forms[form](job))

    async def task(job):
        return await done(job.step_with(backoff=backoff)("get", either(get), job)), job.attempt

    handle = deploy(jobs, either(task), strict_steps=is_strict).start()
    for _ in range(4):
        local.advance(2)
    assert (handle.result(), login.call_count) == (("paid", 2), 1)
    assert not jobs.show(handle.id)["warnings"]


def test_inner_steps_of_a_step_with_retries_may_run_in_a_pool(jobs):
    parts = {"a": flaky(), "b": flaky(OSError())}

    def get(job):
        with ThreadPoolExecutor() as pool:
            return list(pool.map(job.step, parts, parts.values()))

    task = deploy(jobs, lambda job: job.step_with(backoff=0)("get", get, job), max_attempts=1)
    assert task.start().result() == ["paid", "paid"]


@pytest.mark.parametrize("backoff", [0, 1])
def test_next_try_keeps_a_final_inner_failure(jobs, local, either, backoff):
    effects = []

    async def task(job):
        await done(job.step_with(backoff=backoff)("order", either(order(effects, "raise")), job))

    handle = deploy(jobs, either(task), strict_steps=True).start()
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

"""Semaphores are patched only while a trial replay needs that, and each permit is released once."""

# ruff: noqa: F811 - fixtures

import asyncio
import contextlib
import json
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest
from support.local_tasks import deploy, flaky, jobs, local, raise_all  # noqa: F401
from support.paths import ROOT

from concoord._jobs import patches, trial_replay
from concoord._jobs.permits import Lender
from concoord.exception import JobFailedError

ENTRIES = {
    "threading.Semaphore.acquire",
    "threading.Semaphore.__enter__",
    "asyncio.Semaphore.acquire",
    "asyncio.Semaphore.__aenter__",
}
EXITS = {"threading.Semaphore.__exit__", "asyncio.Semaphore.__aexit__"}


def attributes_of_semaphores():
    return {
        f"{module.__name__}.Semaphore.{name}": value
        for module in (threading, asyncio)
        for name, value in vars(module.Semaphore).items()
    }


ORIGINALS = attributes_of_semaphores()


def patched():
    """Return the names of the attributes that were replaced, added or removed since the import."""
    now = attributes_of_semaphores()
    # The first attempt to pickle a semaphore adds `__slotnames__` to its class.
    names = (it for it in now | ORIGINALS if not it.endswith("__slotnames__"))
    return {it for it in names if now.get(it) is not ORIGINALS.get(it)}


@pytest.fixture(autouse=True)
def _originals_are_back():
    assert patched() == set(), "an earlier test has left a trial replay or one of its blocks open"
    yield
    assert patched() == set()


@contextlib.contextmanager
def replaying():
    """Patch the semaphores during a block, as a trial replay does."""
    lender = Lender(is_strict_queue=False)
    with lender.watching():
        yield lender


def free_permits(semaphore):
    return semaphore._value


def is_trial_replay(job):
    return isinstance(job._run, trial_replay.TrialReplay)


class Limit:
    """Wraps a semaphore. Unlike a `with` statement, it looks up `__exit__` only at the end."""

    def __init__(self, semaphore):
        self.semaphore = semaphore

    def __enter__(self):
        self.semaphore.__enter__()

    def __exit__(self, *error):
        self.semaphore.__exit__(*error)

    async def __aenter__(self):
        await self.semaphore.__aenter__()

    async def __aexit__(self, *error):
        await self.semaphore.__aexit__(*error)


@contextlib.contextmanager
def held_in_two_threads(limit, lender):
    """Let two threads keep their permits during a block, as two held steps would."""

    def hold():
        with limit:
            lender.hold()
            are_held.wait()
            may_end.wait()

    are_held = threading.Barrier(3)
    may_end = threading.Event()
    with ThreadPoolExecutor(2) as pool:
        pending = [pool.submit(hold) for _ in range(2)]
        try:
            are_held.wait(60)
            lender.unblock()
            yield
        finally:
            may_end.set()
    for each in pending:
        each.result()


def limited_task(wrap=lambda semaphore: semaphore):
    """Return a task whose step `c` is independent only if the failed steps lend their permits."""

    async def task(job):
        async def one(name):
            async with limit:
                await job.step(name, functions.get(name, int))

        task.seen.append(patched())
        task.semaphores.append(asyncio.Semaphore(2))
        limit = wrap(task.semaphores[-1])
        errors = await asyncio.gather(*map(one, "abc"), return_exceptions=True)
        raise_all([it for it in errors if it])

    functions = {it: flaky(OSError()) for it in "ab"}
    task.seen = []
    task.semaphores = []
    return task


def check_retried(jobs, task):
    jobs._strict_steps = True
    with patch.object(trial_replay, "PATIENCE_SECONDS", 30):
        deploy(jobs, task).start().result()
    assert [free_permits(it) for it in task.semaphores] == [2, 2, 2]


@pytest.mark.parametrize("wrap", [lambda it: it, Limit], ids=["semaphore", "wrapper"])
def test_each_job_has_the_patches_only_during_its_trial_replay(jobs, wrap):
    for _ in range(2):
        task = limited_task(wrap)
        check_retried(jobs, task)
        assert task.seen == [set(), ENTRIES | EXITS, set()]


def test_methods_are_restored_if_the_task_raises_in_its_trial_replay(jobs):
    async def task(job):
        async with asyncio.Semaphore(2):
            if is_trial_replay(job):
                seen.append(patched())
                raise SystemExit
        (error,) = await asyncio.gather(job.step("ship", flaky(OSError())), return_exceptions=True)
        await asyncio.gather(job.step("refund", int))
        raise error

    seen = []
    with pytest.raises(JobFailedError, match="is final"):
        deploy(jobs, task, strict_steps=True).start().result()
    assert (seen, patched()) == ([ENTRIES | EXITS], set())


def test_methods_are_restored_if_a_trial_replay_is_cancelled(jobs, local):
    async def task(job):
        if is_trial_replay(job):
            async with semaphore:
                is_replaying.set()
                async with semaphore:  # this waits until the cancellation
                    pass
        (error,) = await asyncio.gather(job.step("ship", flaky(OSError())), return_exceptions=True)
        await asyncio.gather(job.step("refund", int))
        raise error

    async def main():
        running = asyncio.create_task(local.run_async())
        await is_replaying.wait()
        assert patched() == ENTRIES | EXITS
        running.cancel()
        await asyncio.wait([running])

    semaphore = asyncio.Semaphore()
    is_replaying = asyncio.Event()
    deploy(jobs, task, strict_steps=True).start()
    asyncio.run(main())
    assert (patched(), free_permits(semaphore)) == (set(), 1)


def test_patches_last_until_the_last_of_two_trial_replays_ends():
    def second():
        with replaying():
            has_begun.set()
            may_end.wait()

    has_begun = threading.Event()
    may_end = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        try:
            with replaying():
                pool.submit(second)
                has_begun.wait()
            assert patched() == ENTRIES | EXITS
        finally:
            may_end.set()
    assert patched() == set()


def test_trial_replays_in_many_threads_always_have_their_patches():
    def replay_often(_):
        for _ in range(100):
            with replaying(), semaphore:
                assert patched() == ENTRIES | EXITS

    semaphore = threading.BoundedSemaphore(2)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(replay_often, range(4)))
    assert free_permits(semaphore) == 2


@pytest.mark.parametrize("wrap", [lambda it: it, Limit], ids=["semaphore", "wrapper"])
def test_block_that_outlasts_its_trial_replay_does_not_release_a_lent_permit_again(wrap):
    semaphore = threading.Semaphore(2)
    with contextlib.ExitStack() as blocks:
        with replaying() as lender:
            blocks.enter_context(held_in_two_threads(wrap(semaphore), lender))
        assert (patched(), free_permits(semaphore)) == (EXITS, 2)
    assert (patched(), free_permits(semaphore)) == (set(), 2)


@pytest.mark.parametrize("wrap", [lambda it: it, Limit], ids=["semaphore", "wrapper"])
def test_permit_from_before_the_patches_is_not_lent_and_is_released_once(wrap):
    semaphore = threading.Semaphore(3)
    with contextlib.ExitStack() as earlier_block:
        earlier_block.enter_context(wrap(semaphore))
        with replaying() as lender, held_in_two_threads(wrap(semaphore), lender):
            assert free_permits(semaphore) == 2
            earlier_block.close()
    assert free_permits(semaphore) == 3


def test_bound_methods_work_whenever_they_were_taken():
    def bound_methods():
        return semaphore.acquire, semaphore.__enter__, semaphore.__exit__

    def use(acquire, enter, leave):
        assert acquire(timeout=0)
        enter()
        assert free_permits(semaphore) == 0
        leave(None, None, None)
        semaphore.release()
        assert free_permits(semaphore) == 2

    semaphore = threading.Semaphore(2)
    before = bound_methods()
    with replaying():
        during = bound_methods()
        use(*before)
    use(*during)
    with replaying():
        use(*during)


def programs_patch(cls, name):
    """Return a patch that wraps whatever method the class has now, as a tracer would."""
    method = getattr(cls, name)
    return patch.object(cls, name, lambda *args: method(*args))


def test_patch_that_the_program_made_before_a_trial_replay_is_put_back():
    with programs_patch(threading.Semaphore, "acquire") as own:
        with replaying():
            assert threading.Semaphore.acquire is not own
        assert threading.Semaphore.acquire is own


def test_patch_that_the_program_ends_during_a_trial_replay_does_not_return():
    with contextlib.ExitStack() as program:
        program.enter_context(programs_patch(threading.Semaphore, "acquire"))
        with replaying():
            program.close()
    assert patched() == set()


@pytest.fixture
def _reset_classes():
    """Remove the inactive wrappers that a test leaves in the classes."""
    yield
    for full_name in patched():
        module, _, name = full_name.split(".")
        if full_name in ORIGINALS:
            setattr(sys.modules[module].Semaphore, name, ORIGINALS[full_name])
        else:
            delattr(sys.modules[module].Semaphore, name)


@pytest.mark.usefixtures("_reset_classes")
@pytest.mark.parametrize("name", ["__enter__", "__exit__"])
def test_patch_that_the_program_makes_during_a_trial_replay_stays(name):
    semaphore = threading.Semaphore(2)
    with contextlib.ExitStack() as program:
        with replaying():
            own = program.enter_context(programs_patch(threading.Semaphore, name))
        # The program's patch calls the old wrapper, which must not count a permit a second time.
        with replaying() as lender, held_in_two_threads(semaphore, lender):
            assert free_permits(semaphore) == 2
        assert (getattr(threading.Semaphore, name), free_permits(semaphore)) == (own, 2)


@pytest.mark.usefixtures("_reset_classes")
@pytest.mark.parametrize("name", ["acquire", "__aenter__", "__aexit__"])
def test_old_wrapper_that_the_program_puts_back_changes_no_decision(jobs, name):
    with contextlib.ExitStack() as program, replaying():
        program.enter_context(programs_patch(asyncio.Semaphore, name))
    assert patched() == {f"asyncio.Semaphore.{name}"}
    check_retried(jobs, limited_task())


def test_class_that_the_program_replaces_during_a_trial_replay_is_restored():
    class Other(threading.Semaphore):
        pass

    attributes = dict(vars(Other))
    with contextlib.ExitStack() as program, replaying():
        program.enter_context(patch.object(threading, "Semaphore", Other))
    assert (patched(), dict(vars(Other))) == (set(), attributes)


PROGRAM = """
import asyncio, json, os, sys, threading
from concoord._jobs import permits

def methods():
    return [dict(vars(it)) for it in classes]

def replay():
    with permits.Lender(is_strict_queue=True).watching(), threading.Semaphore(2):
        is_patched = methods() != originals
    return [is_patched, methods() == originals]

classes = threading.Semaphore, asyncio.Semaphore
originals = methods()
"""

FORK = """
def stay_in_replay():
    with permits.Lender(is_strict_queue=True).watching(), threading.Semaphore(2):
        with permits._patches._entries._lock, permits._patches._exits._lock:
            has_begun.set()
            threading.Event().wait()

has_begun = threading.Event()
threading.Thread(target=stay_in_replay, daemon=True).start()
has_begun.wait()
if os.fork() == 0:
    print(json.dumps([methods() == originals, *replay()]), flush=True)
    os._exit(0)
os.wait()
"""

GEVENT = """
from gevent import monkey
import gevent

with permits.Lender(is_strict_queue=True).watching():
    monkey.patch_all()
print(json.dumps([methods() == originals, *gevent.spawn(replay).get()]))
"""


def output_of(program):
    return json.loads(subprocess.check_output([sys.executable, "-c", PROGRAM + program]))


@pytest.mark.heavy
def test_child_of_a_fork_has_the_original_methods_and_can_run_its_own_trial_replay():
    assert output_of(FORK) == [True, True, True]


@pytest.mark.heavy
def test_gevent_may_patch_the_process_during_a_trial_replay():
    pytest.importorskip("gevent")
    assert output_of(GEVENT) == [True, True, True]


def test_reference_names_the_module_and_its_patches():
    page = (ROOT / "docs/reference/objects/jobs.md").read_text()
    section = page.partition("## Patches of the standard library")[2].partition("\n## ")[0]
    names = set(re.findall(r"`([\w.]+)`", section))
    assert names >= {patches.__name__, "ThreadPoolExecutor.submit"}
    assert names >= {part for it in ENTRIES | EXITS for part in it.rsplit(".", 1)}

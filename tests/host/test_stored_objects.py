"""A worker with a store: what it loads and writes, and that its cache changes no result."""

from __future__ import annotations

import contextlib
import os
import random
import re
import signal
import socket
import sys
import time
from pathlib import Path

import pytest
from support import frames
from support.frames import CallInfo, Parked, Raised, Woken, WorkerProcess

from concoord._host import waits

ACCOUNT, HOOKED = "stored.Account", "stored.Hooked"
LOST, WAKE, CANCEL = "__concoordlost__", "__concoordwake__", "__concoordcancel__"
SEEDS = int(os.environ.get("WORKER_SEEDS", "2"))


def call(name: object, method: str, *args: object, session: int = 1, of: str = ACCOUNT):
    return (method, args, {}, CallInfo(session=session, of=of, name=str(name)))


def lost(session: int):
    return (LOST, CallInfo(session=session))


def look(worker: WorkerProcess, name: object, method: str = "look", of: str = ACCOUNT):
    _, [(_, outcome)], _ = worker.ask(frames.read([(0, call(name, method, of=of))]))
    return outcome


def objects_in(changes) -> set[str]:
    return {key[1:].decode() for it in changes.values() for key in it if key[:1] == b"o"}


def forget_growth(worker: WorkerProcess) -> None:
    """A worker that has grown asks for a checkpoint, but it notices that only so often."""
    time.sleep(0.05)
    worker.apply((WAKE,))
    look(worker, 0)
    worker.is_checkpoint_due = False


def continued(worker: WorkerProcess, *classes: str, **options) -> WorkerProcess:
    """Start a worker from the last checkpoint of another one."""
    other = WorkerProcess(*classes or [ACCOUNT], **options)
    assert other.ask(frames.restore(worker.store.tables)) == ("restored", None)
    other.store.read.clear()
    other.index, other.number = worker.index, worker.number
    return other


@pytest.fixture
def accounts():
    """A worker with 1,200 objects in its store, and none in memory."""
    with WorkerProcess(ACCOUNT) as first:
        first.apply(*(call(name, "tag", name) for name in range(1200)))
        assert first.checkpoint()
        assert first.is_checkpoint_due
        with continued(first, cached_objects=3) as worker:
            yield worker


def random_step(chance: random.Random, last_number: int, now: float = 1.7e9):
    name, session = chance.randrange(12), chance.randrange(1, 40)
    which = chance.choice(["lock", "permits"])
    tags = [f"tag {chance.randrange(200)}" for _ in range(chance.randrange(30))]
    parked = CallInfo(session=session, sequence=max(1, last_number - chance.randrange(20)))
    return chance.choice(
        [
            call(name, "tag", *tags),
            call(name, "untag", chance.randrange(20)),
            call(name, "swap"),
            call(name, "later", chance.randrange(30) / 1000),
            call(name, "dated", now + chance.randrange(-5, 30) / 1000),
            call(name, "cancel", chance.randrange(8)),
            call(name, "watch", session=session),
            call(name, "acquire", which, session=session),
            call(name, "release", which),
            call(name, "draw", of=HOOKED),
            call(name, chance.choice(["delete object", "__concoordinit__", "swap", "swap"])),
            lost(session),
            (CANCEL, parked),
        ]
    )


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.long
def test_results_depend_neither_on_the_cache_nor_on_the_store(seed: int) -> None:
    """One worker reads a lot, one has a store that lags, and one is replaced now and then."""
    chance = random.Random(seed)
    with contextlib.ExitStack() as stack:
        workers = [
            stack.enter_context(WorkerProcess(ACCOUNT, HOOKED, cached_objects=size))
            for size in (1000, 0, 3, 2)
        ]
        roomy, _, reader, _ = workers
        lagging, unstored, read = workers[1], [], []
        for entry in range(200):
            # Now and then, the wall clock jumps.
            times = {"clock_ms": entry, "time_ms": 10**12 + entry + entry // 25 * 15}
            count, now = chance.randrange(1, 6), times["time_ms"] / 1000
            steps = [random_step(chance, roomy.number, now) for _ in range(count)]
            results = [repr((it.apply(*steps, **times), it.wake_at)) for it in workers]
            assert len(set(results)) == 1, f"entry {entry}: {steps}"
            read.append(look(reader, chance.randrange(12)))
            if chance.random() < 0.1:
                changes = [it.checkpoint(is_stored=it is not lagging) for it in workers]
                unstored.append((lagging.number, changes[1]))
                versions = [
                    {
                        (of, key): it and it[0]
                        for of, table in each.items()
                        for key, it in table.items()
                    }
                    for each in changes
                ]
                assert all(each == versions[0] for each in versions)
                if chance.random() < 0.15:
                    new = continued(workers[3], ACCOUNT, HOOKED, cached_objects=2)
                    workers[3] = stack.enter_context(new)
            elif unstored and chance.random() < 0.07:
                number, changes = unstored.pop(0)
                lagging.store.write(changes)
                lagging.send(frames.stored(number))
        seen = [[look(it, name) for name in range(12)] for it in workers]
        assert all(each == seen[0] for each in seen)
        texts = {text.split()[0] for _, _, notes in read + seen[0] for text, _, _ in notes}
        assert texts == {"timer", "dated", "lost"}
        assert len(reader.store.read) > len(roomy.store.read)


@pytest.mark.parametrize("seed", range(SEEDS))
def test_results_do_not_depend_on_which_calls_share_a_request(seed: int) -> None:
    """Within a request, a step reuses what the previous one has looked up."""
    chance = random.Random(seed)
    methods = {ACCOUNT: [("swap",), ("note", "x"), ("tag", 1), ("untag", 1)], HOOKED: [("draw",)]}
    steps = []
    for _ in range(300):
        name, of = chance.choice(["", "a"]), chance.choice([ACCOUNT, HOOKED])
        method = chance.choice([*methods[of], ("look",), ("delete object",)])
        steps += [call(name, *method, of=of)] * chance.randrange(1, 4)
    with WorkerProcess(ACCOUNT, HOOKED) as whole, WorkerProcess(ACCOUNT, HOOKED) as divided:
        expected = [outcome for step in steps for outcome in divided.apply(step, index=1)]
        assert list(map(repr, whole.apply(*steps, index=1))) == list(map(repr, expected))


def test_checkpoint_writes_only_the_objects_that_were_called(accounts: WorkerProcess) -> None:
    accounts.apply(call(5, "tag", "x"), call("new", "swap"), call(7, "delete object"))
    assert look(accounts, 9)[0] == [9]
    assert look(accounts, "absent")[0] == []
    changes = accounts.checkpoint()
    assert objects_in(changes) == {"5", "new", "7"}
    assert changes[ACCOUNT][b"o7"] is None
    assert accounts.checkpoint() == {}


@pytest.mark.heavy
def test_idle_objects_leave_memory_and_used_ones_stay(accounts: WorkerProcess) -> None:
    # Smaller records would stay in the cache of records.
    accounts.apply(*(call(name, "fill", 8192) for name in range(6)))
    accounts.checkpoint()
    accounts.store.read.clear()
    for name in (1, 2, 3, 1, 4, 1, 5, 2):
        look(accounts, name)
    assert accounts.store.read == [b"o1", b"o2", b"o3", b"o4", b"o5", b"o2"]


@pytest.mark.heavy
def test_end_of_a_session_loads_only_the_objects_that_it_concerns(accounts: WorkerProcess) -> None:
    accounts.apply(call(1, "watch", session=7), call(2, "watch", session=8))
    steps = [call(3, "acquire", "lock", session=session) for session in (7, 8)]
    assert accounts.apply(*steps) == [True, Parked()]
    parked = accounts.number
    accounts.checkpoint()
    with continued(accounts) as worker:
        assert worker.apply(lost(7)) == [Woken(8, parked, True), None]
        assert sorted(worker.store.read) == [b"o1", b"o3"]
        assert (look(worker, 1, "texts"), look(worker, 2, "texts")) == (["lost 7"], [])


@pytest.mark.heavy
def test_session_ends_in_many_objects_in_bounded_steps(accounts: WorkerProcess) -> None:
    accounts.apply(*(call(name, "watch", session=7) for name in range(1200)))
    accounts.checkpoint()
    accounts.apply(lost(7))
    assert len(objects_in(accounts.checkpoint())) == 500
    with continued(accounts) as worker:
        assert worker.apply(call(999, "texts")) == [["lost 7"]]
        wake_until_idle(worker)
        assert all(look(worker, name, "texts") == ["lost 7"] for name in range(0, 1200, 7))
        assert not any(key[:1] == b"s" for key in worker.snapshot()[ACCOUNT])


@pytest.mark.heavy
def test_session_ends_in_the_same_objects_whether_or_not_they_are_stored() -> None:
    ended = []
    for is_stored in (True, False):
        with WorkerProcess(ACCOUNT) as worker:
            worker.apply(*(call(name, "watch", session=7) for name in range(600)))
            if is_stored:
                worker.checkpoint()
            worker.apply(lost(7))
            ended.append([name for name in range(600) if look(worker, name, "texts")])
    assert ended[0] == ended[1]
    assert len(ended[0]) == 500


@pytest.mark.heavy
def test_object_sees_sessions_end_in_their_order(accounts: WorkerProcess) -> None:
    accounts.apply(*(call(name, "watch", session=7) for name in range(1200)))
    accounts.apply(call(999, "watch", session=8))
    accounts.checkpoint()
    accounts.apply(lost(7), lost(8))
    assert look(accounts, 999, "texts") == ["lost 7", "lost 8"]


def test_call_for_a_lost_session_can_be_cancelled_and_ends_with_its_object() -> None:
    with WorkerProcess(ACCOUNT) as worker:
        number, *_ = worker.apply(*(call(name, "watch", session=7) for name in "abc"))
        assert worker.apply(*[call("a", "cancel", number)] * 2) == [True, False]
        worker.apply(call("b", "__concoordinit__"), lost(7), lost(7))
        assert [look(worker, name, "texts") for name in "abc"] == [[], [], ["lost 7"]]
        assert not any(key[:1] == b"s" for key in worker.snapshot()[ACCOUNT])


def test_call_when_lost_is_refused_in_version_1() -> None:
    with WorkerProcess(ACCOUNT, version=1) as worker:
        assert "2.1 or later" in str(worker.call("watch").error)


def test_lost_hook_reaches_each_object_once_in_bounded_steps() -> None:
    with WorkerProcess(HOOKED) as worker:
        worker.apply(*(call(f"{name:04}", "draw", of=HOOKED) for name in range(1200)))
        worker.checkpoint()
        worker.apply(lost(7))
        assert len(objects_in(worker.checkpoint())) == 500
        # An object that is called has heard of all sessions before, but a new one of none.
        worker.apply(lost(8))
        steps = [call(name, "draw", of=HOOKED) for name in ("1199", "0000", "new")]
        assert [sessions for _, sessions in worker.apply(*steps)] == [[7, 8], [7, 8], []]
        wake_until_idle(worker)
        seen = {tuple(look(worker, f"{name:04}", of=HOOKED)) for name in range(0, 1200, 7)}
        assert seen == {(7, 8)}


SKIPPED_WAKE = ("skipped wake",)


def skipped_lost(session: int):
    return ("skipped end of session", CallInfo(session=session))


def wake_until_idle(worker: WorkerProcess) -> None:
    while worker.wake_at is not None:
        worker.apply((WAKE if worker.version < 3 else "turn of 100",), clock_ms=worker.wake_at)


def test_crashing_hook_costs_no_timer_and_no_lock(capfd) -> None:
    with WorkerProcess(ACCOUNT, HOOKED, version=2) as worker:
        worker.apply(call(1, "acquire", "lock", session=7), call(1, "draw", of=HOOKED))
        worker.apply(skipped_lost(7))
        worker.apply((WAKE,))
        worker.apply((WAKE,))
        assert worker.apply(call(1, "acquire", "lock", session=8)) == [True]
        for _ in range(3):
            worker.apply(call(2, "later", 0))
            worker.apply(SKIPPED_WAKE)
            # The timer is a suspect, too, so it fires without the hook.
            if worker.wake_at is not None:
                worker.apply((WAKE,))
        assert (look(worker, 2, "texts"), worker.wake_at) == (["timer"] * 3, None)
        assert look(worker, 1, of=HOOKED) == []
    assert capfd.readouterr().err.count("dropped") == 1


def test_crashing_call_for_a_lost_session_is_dropped_and_its_locks_are_released() -> None:
    with WorkerProcess(ACCOUNT, version=2) as worker:
        worker.apply(call(1, "acquire", "lock", session=7), call(1, "watch", session=7))
        worker.apply(call(2, "watch", session=8))
        worker.apply(skipped_lost(7))
        worker.apply(SKIPPED_WAKE)
        worker.apply(lost(8))
        worker.apply(SKIPPED_WAKE)
        # The failure counts are part of the state.
        worker.checkpoint()
        with continued(worker, version=2) as other:
            other.apply(SKIPPED_WAKE)
            wake_until_idle(other)
            assert (look(other, 1, "texts"), look(other, 2, "texts")) == ([], ["lost 8"])
            assert other.apply(call(1, "acquire", "lock", session=9)) == [True]


def test_crashing_calls_of_two_sessions_cost_no_lock_and_no_timer_of_their_object() -> None:
    with WorkerProcess(ACCOUNT, version=2) as worker:
        worker.apply(call(1, "acquire", "lock", session=7), call(1, "later", 0))
        worker.apply(*(call(1, "watch", session=session) for session in (7, 8)), index=1)
        worker.apply(skipped_lost(7), skipped_lost(8))
        for _ in range(2):
            for _ in range(3):
                worker.apply(SKIPPED_WAKE)
            assert look(worker, 1, "texts") == []
            worker.apply((WAKE,))
        wake_until_idle(worker)
        assert look(worker, 1, "texts") == ["timer"]
        assert worker.apply(call(1, "acquire", "lock", session=9)) == [True]


def test_crashing_timer_costs_no_hook() -> None:
    with WorkerProcess(ACCOUNT, HOOKED, version=2) as worker:
        worker.apply(call(1, "draw", of=HOOKED), *(call(1, "later", 0) for _ in range(4)))
        worker.apply(skipped_lost(7))
        for _ in range(11):
            worker.apply(SKIPPED_WAKE)
        wake_until_idle(worker)
        assert (look(worker, 1, "texts"), look(worker, 1, of=HOOKED)) == ([], [7])


@pytest.mark.long
@pytest.mark.heavy
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_evicted_objects_with_cycles_are_freed() -> None:
    with WorkerProcess(ACCOUNT, cached_objects=3) as worker:
        for name in range(300):
            worker.apply(call(name, "tie", 500_000))
            worker.checkpoint()
        status = Path(f"/proc/{worker.process.pid}/status").read_text()
        assert int(re.search(r"VmHWM:\s*(\d+)", status)[1]) < 150_000


@pytest.mark.long
@pytest.mark.heavy
def test_many_timers_fire_in_bounded_steps_but_before_a_call(accounts: WorkerProcess) -> None:
    accounts.apply(*(call(name, "later", 1) for name in range(1200)))
    accounts.checkpoint()
    with continued(accounts) as worker:
        worker.apply((WAKE,))
        assert (worker.wake_at, worker.store.read) == (1000, [])
        assert worker.apply(call(999, "texts"), clock_ms=1000) == [["timer"]]
        assert len(objects_in(worker.checkpoint())) == 8 + 1
        worker.apply(call(999, "texts"), ("turn of 100",), clock_ms=1000)
        assert len(objects_in(worker.checkpoint())) == 1 + 100
        wake_until_idle(worker)
        assert all(look(worker, name, "texts") == ["timer"] for name in range(0, 1200, 7))


def test_timer_for_a_date_costs_no_write_and_is_not_delayed_by_an_outage() -> None:
    start, day = 1_800_000_000_000, 86_400_000
    with WorkerProcess(ACCOUNT) as first:
        dated = [call(name, "dated", (start + name * day) / 1000) for name in (1, 2)]
        _, second, *_ = first.apply(*dated, call(1, "later", 3600), time_ms=start)
        first.checkpoint()
        with continued(first) as worker:
            worker.apply((WAKE,), time_ms=start + 10_000, clock_ms=10_000)
            assert (worker.wake_at, worker.store.read, worker.checkpoint()) == (20_000, [], {})
            worker.apply((WAKE,), time_ms=start + day - 50, clock_ms=20_000)
            assert (worker.wake_at, look(worker, 1, "texts")) == (20_050, [])
            worker.apply((WAKE,), time_ms=start + day, clock_ms=20_001)
            assert [look(worker, name, "texts") for name in (1, 2)] == [["dated"], []]
            assert worker.apply(call(2, "cancel", second), time_ms=start + day) == [True]
            assert worker.wake_at == 3_600_000


def test_constructor_of_the_default_object_sets_a_timer_for_a_date() -> None:
    dated, due_ms = "stored.Dated", 1_900_000_000_000
    with WorkerProcess(dated) as worker:
        worker.apply(call("", "swap", of=dated), time_ms=due_ms - 1000)
        assert look(worker, "", "texts", of=dated) == []
        worker.apply((WAKE,), time_ms=due_ms, clock_ms=1000)
        assert look(worker, "", "texts", of=dated) == ["dated"]


@pytest.mark.parametrize("how", ["dump", "load"])
def test_object_that_cannot_be_saved_is_named_and_loses_nothing(how: str) -> None:
    with WorkerProcess(ACCOUNT) as worker:
        worker.apply(call("good", "tag", 1), call("bad", "spoil", how), call("bad", "later", 5))
        assert "'bad' of stored.Account can't be pickled" in str(worker.checkpoint().error)
        worker.apply(call("bad", "keep", 1))
        assert worker.wake_at == 5000
        assert objects_in(worker.checkpoint()) == {"good", "bad"}


@pytest.mark.heavy
def test_record_that_cannot_be_loaded_stops_a_replica_of_version_3(accounts: WorkerProcess) -> None:
    accounts.store.write({ACCOUNT: {b"o5": (1, b"nonsense")}})
    accounts.send(frames.apply(9, 0, [(9000, call(5, "swap"))], version=3))
    accounts.exit_code = 1
    assert accounts.socket.recv(1) == b"", "the call gets no answer"
    assert "'5' of stored.Account can't be loaded" in accounts.store.failure


@pytest.mark.heavy
def test_calls_continue_while_a_large_object_is_written() -> None:
    with WorkerProcess("tencounter.TenCounter") as worker:
        worker.call("keep", "large", os.urandom(3 << 20))
        worker.checkpoint()
        worker.call("increment")
        from_, to = os.pipe()
        # Nobody reads the changes yet.
        socket.send_fds(worker.socket, [frames.save_changes(90)], [to])
        os.close(to)
        assert worker.answer() == ("normalized", 90, None)
        assert worker.call("increment") == 20
        with open(from_, "rb") as pipe:
            worker.store.write(frames.Reader(pipe.read()).changes())
        assert worker.answer_without_state()[:2] == ("snapshot", 90)
        with continued(worker, "tencounter.TenCounter") as other:
            assert other.call("getvalue") == 10


def test_large_object_that_gains_a_set_is_loaded_again_by_the_next_checkpoint() -> None:
    name = "tencounter.TenCounter"
    with WorkerProcess(name) as worker:
        worker.call("keep", "large", os.urandom(2 << 20))
        worker.checkpoint()
        worker.apply(("keep", ("set", {1, 2})), call("other", "increment", of=name))
        assert worker.checkpoint() is None
        assert objects_in(worker.checkpoint()) == {"", "other"}


def test_large_object_with_a_set_is_loaded_only_by_checkpoints_that_save_it(capfd) -> None:
    with WorkerProcess(ACCOUNT, cached_objects=1) as worker:
        worker.apply(call("large", "fill", 12 << 20), call("large", "tag", 1), call(0, "tag", 1))
        worker.checkpoint()
        worker.store.read.clear()
        for name in ("large", 0, "", "large"):
            look(worker, name)
        assert b"olarge" not in worker.store.read
        forget_growth(worker)
        worker.apply(call("large", "tag", 2), *(call(name, "tag", 1) for name in range(1100)))
        look(worker, 0)
        assert not worker.is_checkpoint_due, "it takes long to save, so more must change first"
        assert "large" in objects_in(worker.checkpoint())
        worker.apply(call(0, "tag", 2))
        assert objects_in(worker.checkpoint()) == {"0"}
    assert capfd.readouterr().err.count("'large' of stored.Account has more than 2 MiB") == 1


def test_few_large_objects_with_sets_make_a_checkpoint_due_after_a_rest() -> None:
    def is_due_after(count: int) -> bool:
        forget_growth(worker)
        worker.apply(*(call(name, "tag", 1) for name in range(count)))
        look(worker, 9)
        return worker.is_checkpoint_due

    with WorkerProcess(ACCOUNT) as first:
        first.apply(*(call(name, "fill", 3 << 19) for name in range(5)))
        first.checkpoint()
        with continued(first) as worker:
            for name in range(5):
                look(worker, name)
            assert [is_due_after(4), is_due_after(5)] == [False, True]
            worker.apply(call(0, "save_slowly"))
            worker.checkpoint()
            assert not is_due_after(5)


def test_signal_with_a_handler_does_not_end_an_idle_worker() -> None:
    with WorkerProcess(ACCOUNT) as worker:
        worker.apply(call(1, "ignore_signal", int(signal.SIGUSR1)))
        for _ in range(20):
            worker.process.send_signal(signal.SIGUSR1)
            assert look(worker, 1)[0] == []


def test_parked_call_of_version_1_is_pickled_with_the_four_fields_of_release_2_0() -> None:
    fields = (waits.Command(waits.Client(7, 0), 1, "acquire"), "key", None, None)
    assert waits.Parked(*fields).__reduce_ex__(4)[1] == (waits.Parked, *fields)


def test_objects_of_version_1_keep_their_timers_locks_and_parked_calls() -> None:
    with WorkerProcess(ACCOUNT, version=1) as old:
        timers = old.apply(call("a", "later", 1), call("b", "later", 2), call("b", "later", 3))
        steps = [call("c", "acquire", "lock", session=session) for session in (7, 8)]
        assert (timers, old.apply(*steps)) == ([1, 2, 3], [True, Parked()])
        parked, old.version = old.number, 2
        old.checkpoint()
        assert b"_since_ms" not in old.store.tables[ACCOUNT][b"oc"][1]
        with continued(old, version=2) as worker:
            assert worker.apply(call("b", "cancel", 2), call("a", "later", 9)) == [True, 5]
            assert worker.apply(lost(7), clock_ms=3000) == [Woken(8, parked, True), None]
            assert [look(worker, name, "texts") for name in "ab"] == [["timer"], ["timer"]]


@pytest.mark.heavy
def test_migration_of_a_page_replaces_and_removes_objects(accounts: WorkerProcess) -> None:
    number, _ = accounts.apply(call(1, "later", 1), call(2, "later", 2))
    with WorkerProcess(ACCOUNT) as new:
        assert not isinstance(new.migrate_from(accounts, "123"), Raised)
        accounts.apply(call(1, "cancel", number), call(2, "delete object"), call(3, "later", 3))
        assert not isinstance(new.migrate_from(accounts, "123"), Raised)
        old, migrated = accounts.store.tables[ACCOUNT], new.store.tables[ACCOUNT]
        wanted = {b"o1", b"o3", b"h", b"t", *(key for key in old if key[:1] == b"d")}
        assert {key: it[0] for key, it in migrated.items()} == {key: old[key][0] for key in wanted}

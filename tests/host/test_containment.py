"""A unit that hangs or crashes is skipped alone, and operators see and block it."""

import asyncio
import contextlib
import re
import resource
import threading
import time

import pytest
from reports import Desk, PickledTill, Report, Till
from support.processes import children_of

import concoord
from concoord import aio
from concoord.exception import ObjectCrashedError
from concoord.proxy import Lock

SHORT = "--apply-timeout=1s"
ENDLESS = "--apply-timeout=1h"

MISTAKES = {
    "loop over exists": lambda office: office.report().search(),
    "read hangs": lambda office: office.report().look("hang"),
    "constructor hangs": lambda office: office.report("constructor hang").render(),
    "constructor crashes": lambda office: office.report("constructor crash").render(),
    "guard hangs": lambda office: office.report("other").guarded_by(office.report(), 1).render(),
    "read crashes": lambda office: office.report().look("crash"),
    "call hangs": lambda office: office.report().render("hang"),
    "call crashes": lambda office: office.report().render("crash"),
}


@pytest.mark.long
@pytest.mark.parametrize("mistake", MISTAKES)
def test_only_the_bad_unit_fails(office, mistake):
    office.open(SHORT)
    office.report().render(label="before")
    with Lock(session=office.session):
        bad, sales = office.threads.submit(MISTAKES[mistake], office), 0
        while not bad.done():
            assert office.till.sell() == (sales := sales + 1)
    assert isinstance(bad.exception(), ObjectCrashedError)
    office.report().render(label="after")
    office.restart(SHORT)
    assert office.report().look() == ["before", "after"]
    assert office.till.sell() == sales + 1
    office.compare()


def test_call_that_exhausts_the_memory_is_skipped(office):
    office.open()
    for replica in office.replicas:
        for pid in replica.pid, *children_of(replica.pid):
            resource.prlimit(pid, resource.RLIMIT_DATA, (1 << 30, 1 << 30))
    with pytest.raises(ObjectCrashedError):
        office.report().render("allocate")
    assert office.report().render() == 1
    office.compare()


@pytest.mark.long
def test_refused_stack_for_a_deep_value_counts_as_exhausted_memory(office):
    office.open()
    for replica in office.replicas:
        for pid in replica.pid, *children_of(replica.pid):
            resource.prlimit(pid, resource.RLIMIT_DATA, (1 << 30, 1 << 30))
    with pytest.raises(ObjectCrashedError):
        office.till.pass_on_chain(2_000_000)
    assert "for the memory limit" in office.log(0)
    office.compare()


@pytest.mark.long
def test_method_is_blocked_after_three_timeouts(office):
    office.open(SHORT)
    for skips in 1, 2, 3:
        assert office.report().render() == skips
        with pytest.raises(ObjectCrashedError):
            office.report(str(skips)).render("hang")
    with pytest.raises(ObjectCrashedError, match="blocked"):
        office.report().render()
    with pytest.raises(ObjectCrashedError, match="render is blocked"):
        office.till.sell_report("march")
    (penalty,) = office.json("calls", "list")
    assert (penalty["method"], penalty["state"], penalty["skips"]) == ("render", "blocked", 3)
    assert re.search(r'reports\.py", line \d+ in render', office.log(0)), "the stack is logged"
    assert office.metrics(0)["concoord_blocked_methods"] == 1
    office.ask("calls", "unblock", "Report.render")
    assert office.report().render() == 4


@pytest.mark.long
def test_hanging_call_is_shown_and_can_be_blocked(office):
    office.open(ENDLESS)
    hanging = office.threads.submit(office.report("march").render, "hang")
    running = office.await_running("render")
    assert (running["class"], running["name"]) == ("reports.Report", "march")
    assert running["caller"]["host"]
    assert re.search("render.*march", office.status_text())
    # The same session still gets a lock.
    with Lock(session=office.session):
        office.ask("calls", "block", "Report.render", "--name=march")
    assert isinstance(hanging.exception(), ObjectCrashedError)
    assert office.report("april").render() == 1
    office.restart()
    with pytest.raises(ObjectCrashedError, match="blocked"):
        office.report("march").render()
    assert "a method is blocked" in office.status_text()
    office.ask("calls", "unblock", "Report.render", "--name=march")
    assert office.report("march").render() == 1


def test_block_covers_the_calls_of_other_objects(office):
    office.open()
    till = office.till
    office.ask("calls", "block", "Report.render", "--name=march")
    with pytest.raises(ObjectCrashedError, match="render is blocked"):
        till.sell_report("march")
    assert (till.sell_report("april"), till.count()) == (1, 1)
    office.ask("calls", "unblock", "Report.render")
    assert till.sell_report("march") == 1
    office.compare()


@pytest.mark.long
def test_timer_that_calls_a_blocked_method_is_postponed(office):
    office.open()
    office.ask("calls", "block", "Report.render")
    office.till.order_report("march")
    office.until(lambda: any(it["method"] == "sell_report" for it in office.top()["methods"]))
    office.restart()
    assert (office.till.count(), office.json("timers", "list")) == (0, [])
    office.ask("calls", "unblock", "Report.render")
    assert office.until(office.till.count) == len(office.report("march").look()) == 1
    office.compare()


def test_timer_fails_unless_a_block_has_undone_all_of_it(office):
    office.open()
    office.ask("calls", "block", "Report.render")
    for method in "resell_report", "lend_report", "refuse_report":
        office.till.order_report("march", method)
    failed = {"lend_report", "refuse_report"}
    office.until(lambda: {it["method"] for it in office.json("timers", "list")} == failed)
    assert office.till.count() == 1
    office.compare()


@pytest.mark.long
@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("cls", [Till, PickledTill])
def test_undo_of_a_timer_restores_its_arguments(office, cls, is_shared):
    office.open("-oreports.PickledTill")
    till = concoord.proxy_for(cls)(session=office.session)
    till.order_reports(["march", "april"], is_shared)
    office.until(lambda: office.json("timers", "list"))
    office.restart()
    with pytest.raises(ObjectCrashedError):
        till.refuse_report("another undo")
    office.report("paper").render()
    office.ask("timers", "retry", "--all")
    assert office.until(till.count) == 2
    office.compare()


def test_timer_runs_with_arguments_that_cannot_be_pickled(office):
    office.open()
    office.till.order_lazily(["march", "april"])
    assert office.until(office.till.count) == 2
    office.ask("calls", "block", "Report.render")
    office.till.order_lazily(["may", "june"])
    office.until(lambda: "can't be retried" in office.log(0))
    office.compare()


@pytest.mark.long
@pytest.mark.parametrize("method", ["pop_and_fail", "fail"])
@pytest.mark.parametrize("argument", ["error", "chart", "function"])
def test_failed_timer_is_discarded_if_its_arguments_cannot_be_saved(office, argument, method):
    office.open()
    office.till.order_with(argument, method)
    office.until(lambda: "its arguments can't be saved" in office.log(0))
    assert not office.json("timers", "list")
    with pytest.raises(ObjectCrashedError, match="another undo"):
        office.till.refuse_report("another undo")
    office.compare()


def test_failed_timer_is_kept_if_its_arguments_load_only_with_the_object(office):
    office.open()
    office.till.order_receipt()
    office.until(lambda: office.json("timers", "list"))
    office.compare()


def test_undo_for_a_unique_index_restores_the_arguments_of_a_timer(office):
    office.open("-oreports.Desk", size=1)
    one, two = (concoord.proxy_for(Desk)(session=office.session, name=it) for it in "12")
    one.move([7])
    two.move_later([7])
    office.until(lambda: office.json("timers", "list"))
    one.move([8])
    office.ask("timers", "retry", "--all")
    assert office.until(two.look) == 7


def test_block_needs_a_method_and_the_right(office):
    office.open(size=1)
    for wrong in "Report.rendr", "Reprt.render", "render", "Lock.acquire":
        assert office.run("calls", "block", wrong, "-b", office.bootstrap).returncode, wrong
    writer = office.bootstrap_of("shop")
    assert "admin" in office.run("calls", "block", "Report.render", "-b", writer).stderr
    assert office.json("calls", "list") == []


@pytest.mark.long
def test_upgrade_with_the_fix_passes_the_hanging_calls(office):
    office.open("--apply-timeout=3s")
    is_over = threading.Event()
    office.callback(is_over.set)

    def insist(name):
        while not is_over.wait(0.05):
            with contextlib.suppress(ObjectCrashedError):
                return office.report(name).render("hang")
        return None

    results = office.threads.map(insist, "abcde")
    office.await_running("render")
    source = office.folder / "reports.py"
    source.write_text(source.read_text().replace("act(3600)", "pass"))
    office.ask("upgrade", "reports.Report")
    assert list(results) == [1] * 5
    assert office.json("calls", "list") == []


@pytest.mark.long
def test_object_whose_pickling_crashes_is_named_and_can_be_removed(office):
    office.open()
    office.report("cursed").draw("crash")
    save = "snapshot", "save", "backup", "-b", office.bootstrap
    assert "cursed" in office.run(*save).stderr
    assert office.till.sell() == 1
    concoord.remove(office.report("cursed"))
    office.output(*save)
    office.compare()


@pytest.mark.long
def test_failed_timers_stay_until_they_are_retried_or_deleted(office):
    office.open(SHORT)
    report = office.report("night")
    report.plan(time.time(), [0, "hang", 0, "crash", 0, "raise", 0])
    office.until(lambda: 6 in report.look())
    assert report.look() == [0, 2, 4, 6]
    office.ask("snapshot", "save", "backup")
    office.restart(SHORT)
    hung, _, raised = office.json("timers", "list", "Report", "night")
    assert raised["error"] == "ValueError: <b>no paper</b>"
    office.until(lambda: office.metrics(0)["concoord_objects_with_failed_timers"] == 1)
    assert "timers have failed" in office.status_text()

    assert office.json("timers", "delete", "--number", hung["number"]) == {"deleted": 1}
    report.mend()
    assert office.json("timers", "retry", "--all") == {"retried": 2}
    office.until(lambda: report.look() == [0, 2, 4, 6, 3, 5])
    assert office.json("timers", "list") == []
    office.until(lambda: office.metrics(0)["concoord_objects_with_failed_timers"] == 0)


def test_object_cancels_its_failed_timer(office):
    office.open(size=1)
    office.report().plan(time.time(), ["raise"])
    (failed,) = office.until(lambda: office.json("timers", "list"))
    assert not office.report().cancel(failed["number"])
    assert office.json("timers", "list") == []


@pytest.mark.long
@pytest.mark.parametrize("occasion", ["timer", "end of a session"])
def test_object_that_crashes_when_loaded_holds_back_no_other(office, occasion):
    office.open()
    office.report("huge").draw(None)
    visitor = office.new_session()
    for name in "huge", "small":
        if occasion == "timer":
            office.report(name).plan(time.time() + 20, [0])
        else:
            office.report(name, visitor).attend()
    office.ask("snapshot", "save", "backup")
    office.compare()
    (office.folder / "no memory").touch()
    office.restart()
    visitor.close()
    office.until(lambda: office.till.sell() and office.report("small").look() == [0])
    assert "blocked" not in office.ask("calls", "list")
    assert re.search("__load__.*huge", office.log(0))
    with pytest.raises(ObjectCrashedError):
        office.report("huge").mend()
    assert "mend" in office.ask("calls", "list")
    office.ask("snapshot", "save", "second backup")
    office.restart()
    (failed,) = office.json("timers", "list")
    assert (failed["name"], failed["method"]) == ("huge", "__load__")
    (office.folder / "no memory").unlink()
    assert office.json("timers", "retry", "Report") == {"retried": 1}
    assert office.report("huge").look() == [0]
    assert office.json("timers", "list") == []
    office.compare()


@pytest.mark.long
def test_call_stays_cancelled_although_its_object_could_not_be_loaded(office):
    office.open()
    holder = office.new_session()
    office.report().draw(None)
    office.report("", holder).borrow()

    async def give_up():
        with contextlib.closing(office.new_session()) as session:
            waiting = asyncio.ensure_future(aio.proxy_for(Report)(session=session).borrow())
            await asyncio.sleep(2)
            office.ask("snapshot", "save", "backup")
            office.compare()
            (office.folder / "no memory").touch()
            office.restart()
            waiting.cancel()
            await asyncio.to_thread(office.until, lambda: office.json("timers", "list"))
            holder.close()
            assert office.json("timers", "delete", "--all") == {"deleted": 0}
            (office.folder / "no memory").unlink()
            office.threads.submit(office.report().borrow).result(timeout=30)

    asyncio.run(give_up())
    office.compare()


def test_memory_error_of_a_raise_statement_reaches_the_caller(office):
    office.open(size=1)
    with pytest.raises(MemoryError):
        office.report().render("pretend")


@pytest.mark.long
def test_calls_run_between_due_timers(office):
    office.open(SHORT, size=1)
    reports, when = [office.report(str(name)) for name in range(10)], time.time() + 1
    for report in reports:
        report.plan(when, [0.02] * 20)
    counts = set()
    while 200 not in counts:
        office.till.sell()
        counts |= {it["calls"] for it in office.top()["methods"] if it["method"] == "fire"}
    assert len(counts) > 2
    assert [report.look() for report in reports] == [list(range(20))] * 10


def test_top_ranks_methods_by_their_own_time(office):
    office.open("--slow-call=0.3s", size=1)
    slow = office.threads.submit(office.report("large").render, 1, "x" * 100_000)
    while not slow.done():
        office.till.sell()
    office.ask("snapshot", "save", "backup")
    office.until(lambda: re.search("render.*large", office.log(office.leader())))
    top = office.until(lambda: (it := office.top())["largest_objects"] and it)
    first = top["methods"][0]
    assert (first["method"], first["calls"]) == ("render", 1)
    assert top["busy_seconds"] >= first["seconds"] >= 1
    assert top["largest_objects"][0]["name"] == "large"
    assert top["class_bytes"]["reports.Report"] > 100_000
    assert "reports.Report.render" in office.ask("top", "--interval=0.1s")

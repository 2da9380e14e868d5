"""Calls that the worker has no time for are refused, and followers can take the reads."""

import asyncio
import contextlib
import json

import pytest
from reports import Report

import concoord.aio
from concoord.exception import CallTimeoutError, OverloadedError
from concoord.proxy import Lock


@pytest.mark.long
def test_refused_calls_never_run_although_the_leader_dies(office):
    office.open()
    report, leader = office.report("", office.new_session(timeout=1)), office.leader()
    report.render(0.05, "first")
    calls = [office.threads.submit(report.render, 0.05, label) for label in range(400)]
    office.until(lambda: office.metrics(leader)["concoord_overload_refusals_total"])
    office.kill(leader)
    errors = [call.exception() for call in calls]
    assert {type(error) for error in errors if error} <= {OverloadedError, CallTimeoutError}
    refused = {label for label, error in enumerate(errors) if type(error) is OverloadedError}
    office.report().render()
    done = office.report().look()
    assert refused
    assert refused.isdisjoint(done)
    assert all(done.count(label) == 1 for label, error in enumerate(errors) if not error)


@pytest.mark.long
def test_burst_is_refused_although_its_method_was_quick(office):
    office.open(size=1)
    for _ in range(100):
        office.report().render()
    report = office.report("burst", office.new_session(timeout=3))
    calls = [office.threads.submit(report.render, 0.25) for _ in range(90)]
    assert any(isinstance(call.exception(), OverloadedError) for call in calls)
    assert office.report("burst").render() < 45


def test_flood_leaves_room_for_locks_and_other_tokens(office):
    office.open(size=1)
    light = office.bootstrap_of("light")

    def call_lightly():
        with concoord.proxy_for(Report)(light, name="light") as report:
            return [report.render() for _ in range(5)]

    async def flood():
        async with concoord.aio.proxy_for(Report)(office.bootstrap, timeout=600) as report:
            await report.render(0.1)
            calls = [asyncio.ensure_future(report.render(0.1)) for _ in range(3000)]
            await calls[0]
            assert await asyncio.to_thread(call_lightly) == [1, 2, 3, 4, 5]
            assert await asyncio.to_thread(Lock(session=office.session).acquire)
            assert not calls[-1].done()
            for call in calls:
                call.cancel()
            assert await report.render() < sum(not it.cancelled() for it in calls) + 100

    asyncio.run(flood())


@pytest.mark.long
def test_calls_beyond_the_limit_of_bytes_wait_in_the_client(office):
    office.open("--apply-timeout=1h")
    office.threads.submit(office.report().render, "hang")
    office.await_running("render")
    reports = [office.report("large", office.new_session(timeout=150)) for _ in range(10)]
    calls = [office.threads.submit(it.mend, bytes(3 << 20)) for it in reports * 8]
    office.until(lambda: office.top()["waiting_calls"] > 15)
    with Lock(session=office.session):
        assert office.top()["waiting_calls"] < 30
    office.ask("calls", "block", "Report.render")
    assert [call.result() for call in calls] == [None] * 80


@pytest.mark.long
def test_gateway_answers_overload_with_503(office):
    office.open("--apply-timeout=1h", size=1)
    api = office.api("--timeout=3s")
    assert api.ask("POST", "call/Report/render", [0.3]) == 1
    office.threads.map(office.report().render, ["hang"] * 3)
    office.await_running("render")
    with contextlib.closing(api.send("POST", "call/Till/sell")) as connection:
        response = connection.getresponse()
        assert (response.status, json.load(response)["type"]) == (503, "urn:concoord:overloaded")
        assert int(response.headers["Retry-After"]) > 0
    office.ask("calls", "block", "Report.render")
    assert office.till.sell() == 1


def reads_of(office, n):
    methods = office.top("--member", office.addresses[n])["methods"]
    return sum(it["calls"] for it in methods if it["method"] == "look")


@pytest.mark.long
def test_followers_read_the_latest_state(office):
    office.open()
    reader = office.report(session=office.new_session(reads="followers"))
    api = office.api("--reads=followers")

    async def look():
        return await concoord.aio.proxy_for(Report)(session=reader.session).look()

    reads = reader.look, lambda: api.ask("POST", "call/Report/look"), lambda: asyncio.run(look())
    for read in reads * 10:
        assert office.report().render() == len(read())
    followers = office.running - {office.leader()}
    office.until(lambda: sum(reads_of(office, n) for n in followers) == 30)
    assert all(reads_of(office, n) for n in followers)

    office.kill(min(followers))
    for _ in range(4):
        assert office.report().render() == len(reader.look())


@pytest.mark.long
def test_learners_on_the_host_of_the_only_voter_share_the_reads(office):
    office.open(size=1)
    for n in 1, 2:
        office.serve([n], "--learner")
    reader = office.report(session=office.new_session(reads="followers"))

    def both_have_read():
        assert office.report().render() == len(reader.look())
        return reads_of(office, 1) and reads_of(office, 2)

    office.until(both_have_read)


def test_slow_read_at_a_follower_does_not_stop_writes(office):
    office.open("--apply-timeout=1h")
    reader = office.report(session=office.new_session(reads="followers"))
    office.report().render()
    slow = office.threads.submit(reader.look, "hang")
    office.until(lambda: "look" in office.status_text())
    assert office.report().render() == len(reader.look()) == 2
    assert not slow.done()

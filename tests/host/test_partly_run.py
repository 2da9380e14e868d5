"""An error is a `PartlyRunError` whenever its call has left changes behind."""

import contextlib
import json
import pickle
import random
import subprocess

import pytest
from halfway import Halfway
from support.browser import gateway
from support.dev import CONCOORD

import concoord
import concoord.testing
from concoord import exception
from concoord.exception import (
    ConcoordError,
    PartlyRunError,
    RefusedError,
    RemoteError,
    TooLargeError,
)

ERRORS = [
    name
    for name in exception.__all__
    if issubclass(cls := getattr(exception, name), ConcoordError) and cls is not RemoteError
]
METHODS = "plain", "whole", "wrapped"
TOO_LARGE = 5 << 20


@pytest.fixture(scope="module")
def cluster():
    with concoord.testing.Cluster(1, Halfway) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def session(cluster):
    with contextlib.closing(concoord.Session(cluster.address)) as session:
        at(session, "owner").plain([("key", "taken")])
        yield session


def at(session, name):
    return concoord.proxy_for(Halfway)(session=session, name=name)


def draw_plan(draws, failure, *, may_get, depth=0):
    """Return a random list of changes, with `failure` among them or inside a nested method call."""
    plan = [(draws.choice(["mark", "item"]), draws.random()) for _ in range(draws.randrange(3))]
    if depth < 3 and draws.random() < 0.5:
        method = draws.choice([*METHODS, "other"] if may_get else METHODS)
        may_get = may_get or method in ("whole", "wrapped")
        failure = method, draw_plan(draws, failure, may_get=may_get, depth=depth + 1)
    plan.insert(draws.randint(0, len(plan)), failure)
    return plan


@pytest.mark.long_after(2)
@pytest.mark.parametrize("seed", range(3))
def test_state_agrees_with_what_the_error_promises(session, seed):
    draws = random.Random(seed)
    failures = [("raise", name) for name in ERRORS if name != "ResultTooLargeError"]
    failures += [("key", "taken"), ("emit", TOO_LARGE)]
    for number, failure in enumerate(failures * 4):
        objects = [at(session, f"{seed}-{number}" + "+" * depth) for depth in range(4)]
        method = draws.choice(METHODS)
        plan = draw_plan(draws, failure, may_get=method != "plain")
        is_transaction = draws.random() < 0.2
        before = [each.state() for each in objects]
        block = session.transaction() if is_transaction else contextlib.nullcontext()
        with pytest.raises(ConcoordError) as raised, block:
            getattr(objects[0], method)(plan)
        if failure[0] == "raise":
            assert isinstance(raised.value, getattr(exception, failure[1]))
        if isinstance(raised.value, PartlyRunError):
            assert method != "whole", plan
            assert not is_transaction, plan
        else:
            assert [each.state() for each in objects] == before, (method, plan)


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("result", ["unsendable", TOO_LARGE])
def test_result_that_cannot_be_sent_tells_whether_the_change_stays(session, method, result):
    halfway = at(session, f"{method}-{result}")
    with pytest.raises(TypeError if result == "unsendable" else ValueError) as raised:
        getattr(halfway, method)([("mark", 1), ("return", result)])
    is_partly_run = isinstance(raised.value, PartlyRunError)
    assert is_partly_run == (1 in halfway.state()[0])


@pytest.mark.parametrize("is_function", [False, True])
def test_item_that_cannot_be_saved_at_the_end_of_a_plain_method_is_partly_run(session, is_function):
    halfway = at(session, f"unsavable-{is_function}")
    with pytest.raises(PartlyRunError):
        halfway.store_unsavable(is_function)
    assert halfway.state()[0] == [1]


def test_gateway_and_command_tell_that_a_call_is_partly_run(cluster):
    def problem(api, method, plan):
        with contextlib.closing(api.send("POST", f"call/Halfway/{method}", [plan])) as sent:
            return json.load(sent.getresponse())

    plan = [["mark", 1], ["raise", "QuotaError"]]
    with gateway(cluster.address) as api:
        assert problem(api, "plain", plan)["partly_run"] is True
        assert problem(api, "plain", [["return", TOO_LARGE]])["partly_run"] is True
        assert "partly_run" not in problem(api, "whole", plan)
    for method in "plain", "whole":
        words = "call", "-b", cluster.address, "--class=Halfway", method, json.dumps([plan])
        done = subprocess.run([*CONCOORD, *words], capture_output=True, text=True, check=False)
        assert ("may have left changes" in done.stderr) == (method == "plain"), done


def test_refusal_of_a_plain_hook_is_partly_run(session):
    halfway = at(session, "hook")
    halfway.plain([])
    with pytest.raises(RefusedError) as raised:
        concoord.remove(halfway)
    assert isinstance(raised.value, PartlyRunError)
    assert halfway.state()[0] == ["hook"]


def test_error_keeps_its_name_and_survives_pickle(session):
    with pytest.raises(TooLargeError) as raised:
        at(session, "pickled").plain([("emit", TOO_LARGE)])
    copy = pickle.loads(pickle.dumps(raised.value))
    assert isinstance(copy, TooLargeError)
    assert isinstance(copy, PartlyRunError)
    assert repr(copy) == repr(TooLargeError(*raised.value.args))
    assert "in _follow" in str(raised.value.__cause__)


def test_local_objects_mark_errors_too():
    halfway = concoord.testing.LocalObjects(Halfway).get(Halfway, "a")
    with pytest.raises(PartlyRunError):
        halfway.plain([("mark", 1), ("raise", "QuotaError")])
    with pytest.raises(RefusedError) as raised:
        halfway.whole([("mark", 2), ("raise", "QuotaError")])
    assert not isinstance(raised.value, PartlyRunError)

"""For tests of tasks that need no cluster."""

import inspect
import itertools
from unittest.mock import Mock

import pytest

from concoord._client.blocking import finish
from concoord.proxy.jobs import Jobs
from concoord.testing import LocalJobs


@pytest.fixture
def jobs():
    return Jobs("127.0.0.1:1", name="q")


@pytest.fixture(autouse=True)
def local(jobs):
    with LocalJobs(jobs) as local:
        yield local


@pytest.fixture(params=["threads", "asyncio"])
def either(request):
    """Adapts an `async def` that awaits only through `done`, so that it also runs in a thread."""
    if request.param == "asyncio":
        return lambda function: function
    return lambda function: lambda *args: finish(function(*args))


async def done(value):
    return await value if inspect.isawaitable(value) else value


def deploy(jobs, function, **options):
    """Define the task, or replace its code."""
    jobs.tasks.pop("task", None)
    return jobs.task(name="task", **{"backoff": 0, **options})(function)


def flaky(*failures):
    return Mock(side_effect=[*failures, "paid"])


def raise_all(errors):
    """Raise the first of these exceptions, with the others as its causes."""
    for each, cause in itertools.pairwise(errors):
        each.__cause__ = cause
    if errors:
        raise errors[0]

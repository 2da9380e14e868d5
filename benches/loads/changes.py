"""The worker's processor time for a call of one large object, as a share of another revision's.

This checkout saves the changes of each call, which `CONCOORD_TEST_CHANGES` switches on. The other
revision runs the same atomic class as usual. Both need numpy and pydantic. The two take turns after
a warm-up, and the median of the rounds is reported.
"""

from argparse import Namespace
from collections.abc import Callable

from loads import everyday
from runner import builds
from runner.rounds import alternate, shares
from runner.tables import Rows

SHAPES = {
    "attributes": "a few attributes",
    "numbers": "a dict of 100,000 numbers",
    "rows": "a dict of 100,000 dataclasses",
    "models": "a dict of 100,000 pydantic models",
    "mixed": "the dataclasses, a small array and a lambda",
    "messages": "a list of 10,000 messages of 600 characters",
}
"""The names in `programs/large_objects.py`."""

CALLS = "write", "read", "read and write"


def options(add: Callable) -> None:
    everyday.options(add)
    add("--shapes", nargs="+", choices=SHAPES, default=list(SHAPES))


def run(options: Namespace) -> Rows:
    now = builds.package(options.program, name="now")
    before = builds.revision("before", options.revision, options.base_concoord)
    for build in before, now:
        builds.install(build.python, "-m", "pip", "install", "--quiet", "numpy", "pydantic")
    for shape in options.shapes:
        loads = [f"{shape}:{call}" for call in CALLS]
        with (
            everyday.running(before, options.seconds, "large_objects") as first,
            everyday.running(
                now, options.seconds, "large_objects", CONCOORD_TEST_CHANGES="on"
            ) as second,
        ):
            results = alternate(
                everyday.Program.measure,
                [first, second],
                loads,
                options.rounds,
                warm_ups=1,
                rotation=1,
            )
        for call, load in zip(CALLS, loads, strict=True):
            yield {"object": SHAPES[shape], "call": call, **shares(*results[load].values())}

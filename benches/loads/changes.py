"""The worker's processor time for a call of one large object, as a share of another revision's.

This checkout saves the changes of each call, which `CONCOORD_TEST_CHANGES` switches on. The other
revision runs the same class as usual. Both need numpy and pydantic. The two take turns after a
warm-up, and the median of the rounds is reported. A second table has the memory of the object, and
the bytes of one write's patch. Writing the record anew, whenever its patches outgrow it, about
doubles those bytes. The sizes in the names of the objects hold for 100,000 `--rows`.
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
    "array": "an array of 50 MB",
}
"""The names in `programs/large_objects.py`."""

CALLS = "write", "read", "read and write", "64 writes at once", "64 writes at once, 6 fail"


def options(add: Callable) -> None:
    everyday.options(add)
    add("--shapes", nargs="+", choices=SHAPES, default=list(SHAPES))
    add("--calls", nargs="+", choices=CALLS, default=list(CALLS))
    add("--rows", type=int, default=100_000)
    add("--plain", action="store_true", help="use a class without `concoord.atomic`")


def run(options: Namespace) -> Rows:
    now = builds.package(options.program, name="now")
    before = builds.revision("before", options.revision, options.base_concoord)
    for build in before, now:
        builds.install(build.python, "-m", "pip", "install", "--quiet", "numpy", "pydantic")
    sizes = []
    for shape in options.shapes:
        holder = f"{'Holder' if options.plain else 'AtomicHolder'}:{shape}:{options.rows}"
        loads = [f"{holder}:{call}" for call in options.calls]
        with (
            everyday.running(before, options.seconds, "large_objects") as first,
            everyday.running(
                now, options.seconds, "large_objects", CONCOORD_TEST_CHANGES="on"
            ) as second,
        ):
            sizes.append(
                {
                    "object": SHAPES[shape],
                    "MB before": first.ask(f"{holder}:memory"),
                    "MB now": second.ask(f"{holder}:memory"),
                    "bytes of a patch": second.ask(f"{holder}:bytes"),
                }
            )
            results = alternate(
                everyday.Program.measure,
                [first, second],
                loads,
                options.rounds,
                warm_ups=1,
                rotation=1,
            )
        for call, load in zip(options.calls, loads, strict=True):
            yield {"object": SHAPES[shape], "call": call, **shares(*results[load].values())}
    yield from sizes

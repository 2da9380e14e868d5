"""The time of `concoord upgrade` among many objects, optionally beside another revision.

Each round edits a method, and then changes the data: accounts get an attribute from a hook, and the
model in each order gets a field. A figure is the median of alternating rounds on idle replicas.
"""

import contextlib
import itertools
import time
from argparse import Namespace
from collections.abc import Callable

from loads.objects import Shop, builds_of
from runner import servers
from runner.builds import path
from runner.rounds import Figures, alternate, medians
from runner.servers import FOLDER
from runner.tables import Rows
from support.processes import cpu_seconds

METHOD, DATA = "a method", "the data"
HOOK = "\nAccount.__concoord_migrate__ = lambda self: setattr(self, 'limit', {})\n"
_numbers = itertools.count()


def options(add: Callable) -> None:
    add("revision", nargs="?", help="the revision to compare this checkout with")
    add("--base-concoord", type=path, help="the same as --program, for that revision")
    add("--folder", **FOLDER)
    add("--classes", nargs="+", default=("Account", "Order"))
    add("--objects", type=int, nargs="+", default=(1000, 1_000_000))
    add("--edits", nargs="+", choices=(METHOD, DATA), default=(METHOD, DATA))
    add("--replicas", type=int, default=1)
    add("--rounds", type=int, default=3)


def run(options: Namespace) -> Rows:
    compared = builds_of(options)
    for name, count in itertools.product(options.classes, options.objects):
        with contextlib.ExitStack() as stack:
            shops = [Shop(stack, build, f"shop.{name}", count, options) for build in compared]
            for edit in options.edits:
                rounds = alternate(upgrade, shops, [(name, edit)], options.rounds)[name, edit]
                times = {f"{build}, s": medians(it)["s"] for build, it in rounds.items()}
                yield {"class": name, "objects": count, "edit of": edit, **times}


def upgrade(shop: Shop, load: tuple[str, str]) -> Figures:
    """Return the time of the whole command."""
    (name, edit), file, number = load, shop.cluster.folder / "shop.py", next(_numbers)
    source = file.read_text().partition(HOOK[:20])[0]
    if edit == METHOD:
        source = source.replace("self.total -= amount", "self.total -= amount + 0")
    elif name == "Account":
        source += HOOK.format(number)
    else:
        source = source.replace("    email: str", f"    email: str\n    field{number}: int = 0")
    file.write_text(source)
    _await_idle(shop)
    start = time.monotonic()
    shop.cluster.ask("upgrade", f"shop.{name}")
    taken = time.monotonic() - start
    _await_idle(shop)
    return {"s": taken}


def _await_idle(shop: Shop) -> None:
    """Wait until the replicas have stored their objects, and have deleted their former tables."""
    pids, before = servers.pids(shop.cluster), -1.0
    while (used := cpu_seconds(pids)) - before > 0.1 * len(pids):
        before = used
        time.sleep(1)

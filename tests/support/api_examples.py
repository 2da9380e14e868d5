"""A program that runs the examples of docstrings, and prints those that fail.

Its current folder has `shop.py`, and `examples.json` with the setup and the docstrings. All
examples share the folder `./data`, and one replica for those that need an address.
"""

import doctest
import json
import sys
import types
from pathlib import Path

import concoord
from concoord.object.storedjob import StoredJob
from concoord.proxy import RateLimiter, Schedule
from concoord.testing import Cluster


def empty(db: concoord.Session) -> None:
    """Remove what an example may have stored."""
    from shop import Account, Order

    for cls in Account, Order, StoredJob, Schedule:
        for name in list(db.objects(cls)):
            concoord.remove(db.get(cls, name))
    for name in list(db.objects(RateLimiter)):
        concoord.remove(db.get(RateLimiter, name, rate=1))


def main() -> int:
    given = json.loads(Path("examples.json").read_text())
    shared = {}
    exec(given["opening"], shared)
    runner = doctest.DocTestRunner(verbose=False, optionflags=doctest.ELLIPSIS)
    with shared["db"] as db, Cluster(1, shared["shop"]) as cluster:
        for title, doc in given["docstrings"].items():
            # `pickle` must find the classes that an example defines.
            module = sys.modules["example"] = types.ModuleType("example")
            vars(module).update(shared)
            exec(given["data"], vars(module))
            text = doc.replace("127.0.0.1:14000", cluster.address)
            test = doctest.DocTestParser().get_doctest(text, {}, title, None, 0)
            test.globs = vars(module)
            runner.run(test, clear_globs=False)
            empty(db)
    return min(runner.failures, 1)


if __name__ == "__main__":
    sys.exit(main())

"""Runs a load. Each module in `benches/loads` is one, and has two functions.

- `options(add)` declares its options with `ArgumentParser.add_argument`. All loads get `--program`.
- `run(options)` builds what it needs, and measures. If it yields rows, they become a table.

A load that sets `PASSES_ON` gets the unknown options as `options.rest`. Loads import `concoord`
only inside functions, since it may not be built yet.

`loads/export.py` is a short example. Give a new load a tiny size in `tests/long/test_benches.py`.
"""

import argparse
import importlib
import os
import pkgutil
import signal
import sys

from support.paths import ROOT

from runner.builds import path
from runner.tables import print_rows


def main() -> None:
    """Run the load that the command line names."""
    loads = {
        module.name.replace("_", "-"): importlib.import_module(f"loads.{module.name}")
        for module in pkgutil.iter_modules([str(ROOT / "benches/loads")])
    }
    words = sys.argv[1:]
    if words == ["--list"]:
        for name, load in loads.items():
            print(f"{name:15}{load.__doc__.splitlines()[0]}")
        return
    name = words.pop(0) if words and not words[0].startswith("-") else "calls"
    load = loads.get(name) or sys.exit(f"there is no load {name}: choose from {', '.join(loads)}")
    parser = argparse.ArgumentParser(
        f"benches/run {name}",
        description=load.__doc__,
        epilog="`benches/run --list` lists all loads.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--program", "--concoord", type=path, help="default: a release build")
    load.options(parser.add_argument)
    options, options.rest = parser.parse_known_args(words)
    if options.rest and not hasattr(load, "PASSES_ON"):
        parser.error(f"unrecognized arguments: {' '.join(options.rest)}")

    # As after Ctrl-C, end the servers and delete their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    print_rows(load.run(options) or ())

"""The time for a program to open an existing folder, make its first call, and close it.

Each round is a new process. The last row is the start-up time of the `concoord` command, which is
part of the time for opening, because the replica runs as that command. The benchmark `starts`
measures the start of the replica's worker.
"""

import json
import statistics
import subprocess
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path

from runner import builds
from runner.tables import Rows

CLASSES = "class Cart:\n    def add(self, item): self.item = item\n"

PROGRAM = """
import json, sys, time
times = {}
def lap(name, last=[time.perf_counter()]):
    last.append(time.perf_counter())
    times[name] = last[-1] - last[-2]
import concoord, shop
lap("import concoord")
db = concoord.open("./data", shop)
lap("open")
cart = concoord.proxy_for(shop.Cart)
cart(session=db, name="0").add("tea")
lap("first call")
for number in range(int(sys.argv[1])):
    cart(session=db, name=str(number)).add("tea")
lap("fill")
db.close()
lap("close")
del times["fill"]
print(json.dumps(times))
"""


def options(add: Callable) -> None:
    add("--python", **builds.PYTHON)
    add("--objects", type=int, default=1000)
    add("--rounds", type=int, default=9)


def run(options: Namespace) -> Rows:
    python = builds.package(options.program, options.python).python
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "shop.py").write_text(CLASSES)

        def output(*words: str) -> str:
            return subprocess.check_output([python, *words], cwd=folder, text=True)

        def seconds(*words: str) -> float:
            start = time.perf_counter()
            output(*words)
            return time.perf_counter() - start

        output("-c", PROGRAM, str(options.objects))
        main = output("-c", "import concoord; print(concoord.__path__[0])").strip() + "/__main__.py"
        rounds = [
            {
                **json.loads(output("-c", PROGRAM, "0")),
                "start of the command": seconds(main, "--version"),
            }
            for _ in range(options.rounds)
        ]
    for step in rounds[0]:
        times = [1000 * each[step] for each in rounds]
        yield {"step": step, "median, ms": statistics.median(times), "fastest, ms": min(times)}

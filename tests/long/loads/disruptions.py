"""Bad methods and upgrades.

Crashes, hangs and upgrades restart the Python process of each replica. They stop at the monotonic
time `calm`.
"""

from __future__ import annotations

import itertools
import shutil
import time
from typing import TYPE_CHECKING

from assortment import Diary
from faulty import Faulty
from long.loads.clients import OUTAGES, repeated
from long.loads.outages import outages
from long.loads.threads import CheckError, Threads, require

import concoord
from concoord.exception import ObjectCrashedError

if TYPE_CHECKING:
    from collections.abc import Callable

    from support.cluster import Cluster

UPGRADE_ATTEMPTS = 3
"""A kill or a bad method may abort an upgrade."""


class BadMethods:
    """Calls a raising method once a second, and occasionally one that crashes Python or hangs."""

    COUNTED = "exceptions", "crashes", "hangs"

    def __init__(self, threads: Threads, address: str, seconds: float, calm: float) -> None:
        """Start the client. It leaves `seconds` between a crash and a hang."""
        self._threads = threads
        threads.start(self._run, address, seconds, calm)

    def _run(self, address: str, seconds: float, calm: float) -> None:
        with concoord.proxy_for(Faulty)(address) as faulty:
            fatal = itertools.cycle([("crashes", faulty.abort), ("hangs", faulty.loop_forever)])
            due = time.monotonic() + seconds
            for _ in self._threads.paced(1):
                with outages.tolerated(*OUTAGES):
                    before = faulty.step()
                    self._expect(KeyError, "exceptions", faulty.fail)
                    if due < time.monotonic() < calm:
                        due += seconds
                        self._expect(ObjectCrashedError, *next(fatal))
                    # `fail` and the second `step` each add 1. A crash or a hang must add nothing.
                    steps = faulty.step() - before
                    require(steps == 2, f"bad methods have left {steps} steps instead of 2")

    def _expect(self, error: type[Exception], what: str, method: Callable[[], None]) -> None:
        try:
            with outages.timed("a bad method"):
                method()
        except error:
            self._threads.count(what)
        else:
            raise CheckError(f"{method} has returned")


class Upgrades:
    """Edits a method, rolls that back, migrates all products and items, and deletes the hooks.

    Once it is calm, it rehearses the migration, which runs in a second Python process.
    """

    CYCLE = "edits", "rollbacks", "migrations", "edits"

    def __init__(self, threads: Threads, cluster: Cluster, seconds: float, calm: float) -> None:
        """Start an upgrade every so many seconds."""
        self._threads, self._cluster, self._folder = threads, cluster, cluster.folder / "edited"
        self._folder.mkdir()
        for file in cluster.folder.glob("*.py"):
            shutil.copy(file, self._folder)
        threads.start(self._run, seconds, calm)

    def _run(self, seconds: float, calm: float) -> None:
        kinds = itertools.cycle(self.CYCLE)
        editions, schema = [0], 0
        for turn in self._threads.paced(1 / seconds):
            # Even a short run gets a whole cycle.
            is_calm = time.monotonic() > calm and turn > len(self.CYCLE)
            kind = "rehearsals" if is_calm else next(kinds)
            words = ["assortment.Diary"]
            if kind == "rehearsals":
                self._edit(turn, schema + 1, migrates=True)
                words.append("--rehearse")
            elif kind == "rollbacks":
                editions.pop()
                words = ["--rollback"]
            else:
                schema += kind == "migrations"
                self._edit(turn, schema, migrates=kind == "migrations")
                editions.append(turn)
            self._upgrade(words, editions[-1])
            self._threads.count(kind)

    def _edit(self, edition: int, schema: int, *, migrates: bool) -> None:
        text = (self._cluster.folder / "assortment.py").read_text()
        text = text.replace("edition 0", f"edition {edition}")
        text = text.replace("SCHEMA = 0", f"SCHEMA = {schema}")
        if migrates:
            text = text.replace("__dormant_", "__concoord_")
        (self._folder / "assortment.py").write_text(text)

    def _upgrade(self, words: list[str], edition: int) -> None:
        address = self._cluster.bootstrap
        for _ in range(UPGRADE_ATTEMPTS):
            done = self._cluster.run("upgrade", *words, "-b", address, folder=self._folder)
            with repeated(concoord.proxy_for(Diary), address) as diary:
                is_installed = repeated(diary.edition) == f"edition {edition}"
            if done.returncode == 0:
                require(is_installed, f"edition {edition} does not run after {done}")
                return
            print(f"upgrade {' '.join(words)} ended with {done.returncode}: {done.stderr.strip()}")
            self._threads.count("failed upgrades")
            # Only the answer may have been lost.
            if is_installed and "--rehearse" not in words:
                return
            time.sleep(5)
        raise CheckError(f"an upgrade has failed {UPGRADE_ATTEMPTS} times in a row")

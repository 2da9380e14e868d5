"""A durable cluster of `tests/classes/savings.py`, with an archive."""

import json
import shutil
import time
from contextlib import closing

from savings import Account

import concoord
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.paths import CLASSES

ACCOUNT = "savings.Account"
JOBS = "concoord.object.jobs.Jobs"


class Bank(Cluster):
    def __init__(self, folder, *options, size=1, url=None, interval=0.3):
        folder.mkdir(exist_ok=True)
        self.url = str(url or folder.parent / "archive")
        archive = ["--archive", self.url, f"--archive-interval={interval}"] if interval else []
        super().__init__(folder, DURABLE, NEVER_ALONE, *archive, *options, size=size)
        self.environment["CONCOORD_KEY_FILE"] = str(folder.parent / "key")
        shutil.copy(CLASSES / "savings.py", folder)

    def open(self, *options):
        self.serve(range(len(self.addresses)), "-o", ACCOUNT, *options)
        self.connect()

    def connect(self):
        self.session = self.enter_context(closing(concoord.Session(self.bootstrap)))

    def recover(self, *words):
        """Start the first replica from a backup."""
        self.launch(0, "snapshot", "restore", *words)
        self._await_serving(0)
        self.session = self.enter_context(closing(concoord.Session(self.addresses[0])))

    def __getitem__(self, name):
        return concoord.proxy_for(Account)(session=self.session, name=name)

    def json(self, *words):
        return json.loads(self.ask(*words, "--json"))

    def archives(self):
        return [it for it in self.status().get("archive", {}).values() if it]

    def points(self):
        return json.loads(self.output("archive", "list", self.url, "--json"))

    def archived(self):
        """Wait until the archive has all calls so far. Return the time of its last point."""
        time.sleep(0.05)  # a replica notices an entry at its next tick
        self.until(lambda: any(it["lag_seconds"] == 0 for it in self.archives()))
        return self.points()[-1]["time"]

    def saved(self, name, *options):
        """Return the state of an account in the archive."""
        words = "objects", "show", "Account", name, "--state", "--backup", self.url
        return json.loads(self.output(*words, *options))

    def repair(self, *words):
        words = "objects", "restore", *words, "--backup", self.url, "-b", self.bootstrap
        return self.run(*words)

    def edit(self, old, new):
        file = self.folder / "savings.py"
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))

    def files_with(self, marker, pattern="**/*"):
        found = []
        for file in self.folder.glob(pattern):
            try:
                found += [file] * (marker.encode() in file.read_bytes())
            except (FileNotFoundError, IsADirectoryError):
                continue
        return found

"""Durable replicas with the classes of `reports.py`."""

import contextlib
import json
import shutil
from concurrent.futures import ThreadPoolExecutor

from reports import Report, Till

import concoord
from support.cluster import DURABLE, Cluster
from support.dev import Api
from support.paths import CLASSES


class Office(Cluster):
    def __init__(self, folder):
        super().__init__(folder, DURABLE, "-oreports.Till", "-oreports.Report", size=3)
        self.environment.clear()
        shutil.copy(CLASSES / "reports.py", folder)
        self.threads = ThreadPoolExecutor(100)
        self.callback(self.threads.shutdown, wait=False)

    def open(self, *options, size=3):
        """Start the replicas. One is enough for a test that neither compares nor kills any."""
        del self.addresses[size:]
        self.serve(range(size), *options)
        self.session = self.new_session()
        self.till = concoord.proxy_for(Till)(session=self.new_session())

    def new_session(self, **options):
        return self.enter_context(contextlib.closing(concoord.Session(self.bootstrap, **options)))

    def report(self, name="", session=None, **options):
        return concoord.proxy_for(Report)(session=session or self.session, name=name, **options)

    def token(self, name, *rights):
        return self.ask("key", "client", name, *(rights or ("--admin", "*"))).strip()

    def bootstrap_of(self, name):
        """Return the addresses with a token that may call all objects."""
        self.token(name, "--call", "*", "-o", name)
        return f"{self.bootstrap}?key={self.folder / name}"

    def api(self, *options):
        return Api(f"http://{self.gateway(*options)}", self.token("web"))

    def json(self, *words):
        return json.loads(self.ask(*words, "--json"))

    def top(self, *options):
        return self.json("top", "--interval=0.01s", *options)

    def leader(self):
        return self.addresses.index(self.top()["replica"])

    def status_text(self):
        done = self.run("status", "-b", self.bootstrap)
        return done.stdout + done.stderr

    def await_running(self, method):
        def find():
            running = self.top()["running"]
            return running and running["method"] == method and running["seconds"] > 1 and running

        return self.until(find)

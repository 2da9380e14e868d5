"""The ticket shop gets ten deployments and two rollbacks, while customers buy through its API."""

import collections
import itertools
import json
import re
import shutil
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from support.cluster import DURABLE, Cluster
from support.paths import ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

CUSTOMERS, ADMIN = 4, {"Authorization": "Bearer secret"}
EFFECT = """
def effect(order, what):
    with open("effects", "a") as file:
        file.write(f"{order} {what}\\n")
    time.sleep(0.4)

def charge("""
RECORDING = {
    "import os": "import os, time",
    "def charge(": EFFECT,
    "    print(": '    effect(ticket.order, "charge")  # ',
    "    order.mark_paid()": '    job.sleep("settle", 3)\n    order.mark_paid()',
}
STATUS = '= "unpaid"\n'
ALIAS = "Field(validation_alias=AliasChoices('amount', 'total'))"
ROLLBACK = None
DEPLOYMENTS = [
    {"the seat is taken": "somebody has the seat"},
    {STATUS: f"{STATUS}    currency: str = 'EUR'\n"},
    {"order.mark_paid()": "job.step('mail', lambda: effect(name, 'mail'))\n    order.mark_paid()"},
    {"    timer: int\n": "    timer: int\n    notes: tuple = ()\n"},
    ROLLBACK,
    {
        "class Message": "class Fee(BaseModel):\n    total: int\n\nclass Message",
        "hold.order, id=": "hold.order, Fee(total=cents), id=",
        "name: str) -> None:": "name: str, fee=None) -> None:\n    assert not fee or fee.total",
    },
    {
        "total: int": f"amount: int = {ALIAS}",
        "fee.total": "fee.amount",
        "import BaseModel": "import AliasChoices, BaseModel",
    },
    {
        'job.step("charge",': 'job.step("charge-card",',
        "job.step_key))": "job.step_key), former_name='charge')",
    },
    {"    by_show =": "    by_seat = concoord.Index('ticket.seat', unique=True)\n    by_show ="},
    {STATUS: f"{STATUS}    tags: list[str] = []\n"},
    ROLLBACK,
    {"_release(self, seat: int)": "_release(self, seat: int, reason: str = '')"},
]


class Shop(Cluster):
    def open(self):
        for file in (ROOT / "examples/service").glob("*.py"):
            shutil.copy(file, self.folder)
        self.edit(RECORDING)
        self.start(
            "tickets.Show",
            3,
            *(f"-oconcoord.object.{it}" for it in ("jobs.Jobs", "ratelimiter.RateLimiter")),
        )
        self.environment |= {
            "CLUSTER": self.bootstrap,
            "ADMIN_TOKEN": "secret",
            "PYTHONDONTWRITEBYTECODE": "1",
        }
        self.spawn("web", sys.executable, "-m", "uvicorn", "api:app", "--port=0", "--no-access-log")
        (url,) = self.until(lambda: re.findall(r"running on (\S+)", self.log("web")))
        self.web = self.enter_context(httpx.Client(base_url=url, timeout=30, trust_env=False))
        self.request("PUT", "/shows/opera", ADMIN, seats=100_000, cents=1)
        self.worker, self.orders, self.seats = None, [], itertools.count(1)
        self.replace_worker()

    def request(self, method, path, headers=None, **body):
        return self.web.request(method, path, headers=headers, json=body).raise_for_status()

    def edit(self, edits):
        if edits is ROLLBACK:
            sources = self.before
        else:
            self.before = sources = {
                it: (self.folder / it).read_text() for it in ("tickets.py", "payments.py")
            }
        for old, new in (edits or {}).items():
            assert sum(it.count(old) for it in sources.values()) == 1, old
            sources = {name: it.replace(old, new) for name, it in sources.items()}
        for name, source in sources.items():
            (self.folder / name).write_text(source)

    def replace_worker(self):
        old, self.worker = (
            self.worker,
            self.spawn("worker", *self.program, "worker", "payments:jobs", "-c20"),
        )
        if old:
            self.await_orders()
            old.terminate()
            assert old.wait() == 0

    def await_orders(self):
        goal = len(self.orders) + 30
        self.until(lambda: len(self.orders) >= goal)

    def buy_until(self, ended, name):
        credentials = {"email": f"{name}@example.org", "password": "open sesame"}
        self.request("POST", "/users", **credentials)
        me = {"Authorization": f"Bearer {self.request('POST', '/logins', **credentials).json()}"}
        while not ended.wait(0.2):
            seat = f"/shows/opera/seats/{next(self.seats)}"
            self.request("PUT", f"{seat}/hold", me)
            self.orders.append(self.request("PUT", f"{seat}/order", me).json()["order"])
            self.request("GET", "/me/orders", me)


def test_no_request_fails_no_job_dies_and_no_step_runs_twice(tmp_path):
    with Shop(tmp_path, DURABLE) as shop, ThreadPoolExecutor(CUSTOMERS) as threads:
        shop.open()
        ended = threading.Event()
        customers = [threads.submit(shop.buy_until, ended, it) for it in range(CUSTOMERS)]
        try:
            for edits in DEPLOYMENTS:
                shop.edit(edits)
                shop.replace_worker()
                shop.ask("upgrade", *["Show", "--tasks=payments:jobs"] if edits else ["--rollback"])
                shop.await_orders()
        finally:
            ended.set()
            for customer in customers:
                customer.result()
        shop.until(
            lambda: shop.request("GET", "/shows/opera/revenue", ADMIN).json() == len(shop.orders)
        )
        assert json.loads(shop.ask("jobs", "list", "payments", "--state=dead", "--json")) == []
        effects = collections.Counter((tmp_path / "effects").read_text().splitlines())
        assert {effects[f"{it} charge"] for it in shop.orders} == set(effects.values()) == {1}
        shop.compare()

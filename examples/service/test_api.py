"""Tests the API under uvicorn with three workers, against three replicas."""

import asyncio
import importlib
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import payments
import pytest
from tickets import Show, Ticket
from ticketsproxy import Order

import concoord
from concoord import exception
from concoord.proxy.jobs import Jobs
from concoord.proxy.ratelimiter import RateLimiter
from concoord.testing import Cluster

HERE = Path(__file__).parent
WORKERS = 3
ADMIN = {"Authorization": "Bearer secret"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3, [Show, Jobs, RateLimiter]) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def web(cluster: Cluster) -> Iterator[httpx.Client]:
    command = [sys.executable, "-m", "uvicorn", "api:app", "--port=0", f"--workers={WORKERS}"]
    env = {**os.environ, "CLUSTER": cluster.address, "ADMIN_TOKEN": "secret"}
    with subprocess.Popen(command, cwd=HERE, env=env, stderr=subprocess.PIPE, text=True) as server:
        try:
            log = ""
            while log.count("startup complete") < WORKERS:
                assert server.stderr
                log += (line := server.stderr.readline())
                assert line, log
                assert "Traceback" not in line, log
            url = re.findall(r"running on (\S+)", log)[0]
            # Each request has a new connection, so any worker may get it.
            headers = {"Connection": "close"}
            with httpx.Client(base_url=url, headers=headers, timeout=30, trust_env=False) as web:
                yield web
        finally:
            server.terminate()
            server.communicate()


def credentials(name: str, password: str = "open sesame") -> dict[str, str]:
    return {"email": f"{name}@example.org", "password": password}


def sign_up(web: httpx.Client, name: str) -> dict[str, str]:
    web.post("/users", json=credentials(name)).raise_for_status()
    token = web.post("/logins", json=credentials(name)).raise_for_status().json()
    return {"Authorization": f"Bearer {token}"}


def announce(web: httpx.Client, name: str) -> str:
    show = f"/shows/{name}"
    web.put(show, json={"seats": 20_000, "cents": 4500}, headers=ADMIN).raise_for_status()
    return show


def buy(web: httpx.Client, show: str, seat: int, user: dict[str, str]) -> Ticket:
    web.put(f"{show}/seats/{seat}/hold", headers=user).raise_for_status()
    return Ticket(**web.put(f"{show}/seats/{seat}/order", headers=user).raise_for_status().json())


@pytest.mark.long
def test_repeated_purchase_is_paid_once_although_the_leader_dies(
    cluster: Cluster, web: httpx.Client, capsys: pytest.CaptureFixture[str]
) -> None:
    show, ada, leader = announce(web, "opera"), sign_up(web, "ada"), cluster.leader
    with ThreadPoolExecutor(3) as threads:
        tickets = [threads.submit(buy, web, show, 7, ada) for _ in range(9)]
        leader.kill()
    leader.restart()
    (order,) = {ticket.result().order for ticket in tickets}
    assert web.get(f"{show}/revenue", headers=ADMIN).json() == 0
    payments.jobs.connect_to(cluster.address)
    with payments.jobs, payments.jobs.worker():
        payments.pay.handle(order).result(timeout=30)
    assert capsys.readouterr().out.count(f"charging {tickets[0].result().user}") == 1
    assert web.get(f"{show}/revenue", headers=ADMIN).json() == 4500


def test_address_has_one_user(web: httpx.Client) -> None:
    with ThreadPoolExecutor(3) as threads:
        names = "bob", "Bob", "BOB"
        replies = threads.map(lambda name: web.post("/users", json=credentials(name)), names)
    assert sorted(reply.status_code for reply in replies) == [204, 409, 409]


@pytest.mark.long
def test_workers_share_the_limit_of_logins(web: httpx.Client) -> None:
    sign_up(web, "cy")
    replies = [web.post("/logins", json=credentials("cy", "forgotten")) for _ in range(5)]
    assert [reply.status_code for reply in replies] == [401] * 4 + [429]


@pytest.mark.long
def test_removed_user_stays_removed(web: httpx.Client) -> None:
    show, di = announce(web, "ballet"), sign_up(web, "di")
    buy(web, show, 1, di)
    web.delete("/me", headers=di).raise_for_status()
    assert web.post("/logins", json=credentials("di")).status_code == 401
    assert web.get("/me/orders", headers=sign_up(web, "di")).json()["tickets"] == []
    assert web.post(f"{show}/chat", json={"text": "hello"}, headers=di).status_code == 401


@pytest.mark.long
def test_my_orders_come_in_pages_with_the_newest_first(web: httpx.Client) -> None:
    show, eve = announce(web, "circus"), sign_up(web, "eve")
    for seat in range(1, 22):
        buy(web, show, seat, eve)
    first = web.get("/me/orders", headers=eve).json()
    last = web.get(f"/me/orders?after={first['next']}", headers=eve).json()
    assert [it["seat"] for it in first["tickets"] + last["tickets"]] == list(range(21, 0, -1))
    assert last["next"] is None


def test_only_old_and_unpaid_orders_are_overdue(cluster: Cluster, web: httpx.Client) -> None:
    for name, minutes in {"new": 50, "old": 70, "paid": 70}.items():
        created = datetime.now(UTC) - timedelta(minutes=minutes)
        ticket = Ticket(order=name, user="", show="", seat=1, cents=1, created=created)
        with Order(cluster.address, name=name) as order:
            concoord.create(order, ticket)
            if name == "paid":
                order.mark_paid()
    assert [it["order"] for it in web.get("/unpaid", headers=ADMIN).json()["tickets"]] == ["old"]


def test_live_updates_continue_after_a_reconnection(web: httpx.Client) -> None:
    show, fay = announce(web, "jazz"), sign_up(web, "fay")
    with web.stream("GET", f"{show}/live") as live:
        position = next(live.iter_lines()).removeprefix("id: ")
    buy(web, show, 3, fay)
    with web.stream("GET", f"{show}/live", headers={"Last-Event-ID": position}) as live:
        web.post(f"{show}/chat", json={"text": "hello"}, headers=fay).raise_for_status()
        data = (line for line in live.iter_lines() if line.startswith("data"))
        assert [next(data), next(data)] == ['data: {"taken": 3}', 'data: {"message": 0}']
    assert web.get(f"{show}/taken").json() == [3]
    assert web.get(f"{show}/chat").json()[0]["text"] == "hello"


def test_refused_requests_have_their_statuses(web: httpx.Client) -> None:
    show, gus = announce(web, "rock"), sign_up(web, "gus")
    for method, path, status in [
        ("PUT", show, 401),
        ("GET", f"{show}/revenue", 401),
        ("GET", "/unpaid", 401),
        ("PUT", "/shows/unknown/seats/1/hold", 404),
        ("PUT", f"{show}/seats/1/order", 409),
        ("PUT", f"{show}/seats/-1/order", 422),
        ("GET", "/me/orders?after=wrong", 422),
    ]:
        assert web.request(method, path, headers=gus).status_code == status, path
    assert web.get("/me/orders", headers={"Authorization": "Bearer wrong"}).status_code == 401


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (exception.UnreachableError, 503),
        (exception.CallTimeoutError, 503),
        (exception.SessionExpiredError, 503),
        (exception.AccessDeniedError, 500),
        (exception.NoSuchMethodError, 500),
        (exception.QuotaError, 500),
    ],
)
def test_only_an_outage_asks_for_a_repeat(
    monkeypatch: pytest.MonkeyPatch, error: type[Exception], status: int
) -> None:
    def fail() -> None:
        raise error

    monkeypatch.setenv("ADMIN_TOKEN", "secret")
    api = importlib.import_module("api")
    monkeypatch.setitem(api.app.dependency_overrides, api.shared_session, fail)
    web = httpx.AsyncClient(transport=httpx.ASGITransport(api.app, raise_app_exceptions=False))
    request = web.get("http://localhost/unpaid", headers=ADMIN)
    assert asyncio.run(request).status_code == status


def test_proxy_is_up_to_date() -> None:
    classes = [f"-otickets.{name}" for name in ("User", "Login", "Order", "Show")]
    command = [sys.executable, "-m", "concoord", "object", *classes, "--aio"]
    subprocess.run([*command, "--check"], cwd=HERE, check=True)

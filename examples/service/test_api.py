"""Tests the API under uvicorn with three workers, against three replicas."""

import asyncio
import contextlib
import importlib
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import UUID, uuid4

import httpx
import pytest
from accounts import Account, Transfer, UnknownAccountError
from accountsproxy import Account as AccountProxy

import concoord
from concoord import exception
from concoord.proxy.ratelimiter import RateLimiter
from concoord.testing import Cluster

HERE = Path(__file__).parent
WORKERS = 3


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3, [Account, RateLimiter]) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def web(cluster: Cluster) -> Iterator[httpx.Client]:
    command = [sys.executable, "-m", "uvicorn", "api:app", "--port=0", f"--workers={WORKERS}"]
    env = {**os.environ, "CLUSTER": cluster.address, "API_TOKEN": "secret"}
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
            headers = {"Connection": "close", "Authorization": "Bearer secret"}
            with httpx.Client(base_url=url, headers=headers, timeout=30, trust_env=False) as web:
                yield web
        finally:
            server.terminate()
            server.communicate()


def open_accounts(web: httpx.Client, *names: str) -> None:
    for name in names:
        opening = {"owner": name.title(), "cents": 100}
        web.put(f"/accounts/{name}", json=opening).raise_for_status()


def pay(web: httpx.Client, name: str, to: str, cents: int, key: UUID) -> httpx.Response:
    transfer, headers = {"to": to, "cents": cents}, {"Idempotency-Key": str(key)}
    return web.post(f"/accounts/{name}/transfers", json=transfer, headers=headers)


def test_repeated_transfer_pays_once_although_the_leader_dies(
    cluster: Cluster, web: httpx.Client
) -> None:
    open_accounts(web, "ada", "bob")
    key, leader = uuid4(), cluster.leader
    with ThreadPoolExecutor(3) as threads:
        replies = [threads.submit(pay, web, "ada", "bob", 30, key) for _ in range(9)]
        leader.kill()
    assert len({reply.result().raise_for_status().text for reply in replies}) == 1
    assert [web.get(f"/accounts/{name}").json()["cents"] for name in ("ada", "bob")] == [70, 130]
    leader.restart()


def test_refused_requests_have_their_statuses_and_change_nothing(web: httpx.Client) -> None:
    open_accounts(web, "cy", "di", "cy")
    key, other = uuid4(), {"owner": "Eve", "cents": 5}
    pay(web, "cy", "di", 1, key).raise_for_status()
    before = web.get("/accounts").json()
    assert web.get("/accounts/eve").status_code == 404
    assert pay(web, "eve", "cy", 1, uuid4()).status_code == 404
    assert pay(web, "cy", "eve", 1, uuid4()).status_code == 404
    assert pay(web, "cy", "di", 100, uuid4()).status_code == 409
    assert pay(web, "cy", "di", 2, key).status_code == 409
    assert pay(web, "cy", "cy", 1, uuid4()).status_code == 409
    for cents in -1, 0, True:
        assert pay(web, "cy", "di", cents, uuid4()).status_code == 422
    for cents in -1, True, 10**40:
        assert web.put("/accounts/eve", json=other | {"cents": cents}).status_code == 422
    assert web.put("/accounts/cy", json=other).status_code == 409
    assert web.put("/accounts/Eve!", json=other).status_code == 422
    assert web.get("/accounts").json() == before


@pytest.mark.parametrize("authorization", ["", "Bearer wrong"])
def test_each_route_needs_the_token(web: httpx.Client, authorization: str) -> None:
    paths, headers = web.get("/openapi.json").json()["paths"], {"Authorization": authorization}
    routes = [(method, path.format(name="ada")) for path in paths for method in paths[path]]
    assert [web.request(*route, headers=headers).status_code for route in routes] == [401] * 4


def test_only_new_and_possible_transfers_count_for_the_rate_limit(web: httpx.Client) -> None:
    key = uuid4()
    assert pay(web, "jo", "kim", 1, key).status_code == 404
    open_accounts(web, "jo", "kim")
    for to, cents in ("kim", -1), ("kim", 101), ("jo", 1), ("eve", 1):
        assert pay(web, "jo", to, cents, key).is_client_error
    receipt = pay(web, "jo", "kim", 1, key).raise_for_status().json()
    assert pay(web, "jo", "kim", 1, key).json() == receipt
    assert [pay(web, "jo", "kim", 1, uuid4()).status_code for _ in range(10)] == [200] * 9 + [429]
    assert pay(web, "jo", "kim", 1, key).json() == receipt


def test_workers_share_the_rate_limit(web: httpx.Client) -> None:
    open_accounts(web, "fay", "gus")
    with ThreadPoolExecutor(8) as threads:
        replies = list(threads.map(lambda _: pay(web, "fay", "gus", 1, uuid4()), range(24)))
    refused = [reply for reply in replies if reply.status_code != 200]
    assert [reply.status_code for reply in refused] == [429] * 14
    assert all(0 < int(reply.headers["Retry-After"]) <= 36 for reply in refused)
    assert pay(web, "gus", "fay", 1, uuid4()).status_code == 200


def test_pages_list_each_account_once(web: httpx.Client) -> None:
    open_accounts(web, "x-3", "x-1", "x-2")
    first = web.get("/accounts?after=x&limit=2").json()
    last = web.get(f"/accounts?after={first['next']}&limit=2").json()
    assert [account["name"] for account in first["accounts"]] == ["x-1", "x-2"]
    assert last == {"accounts": [{"name": "x-3", "owner": "X-3", "cents": 100}], "next": None}


def test_list_skips_an_object_that_was_never_opened(cluster: Cluster, web: httpx.Client) -> None:
    before = web.get("/accounts").raise_for_status().json()
    with contextlib.closing(concoord.Session(cluster.address)) as session:
        with pytest.raises(UnknownAccountError):
            AccountProxy(session=session, name="lee").receive(Transfer(to="lee", cents=1))
        assert "lee" in list(session.objects(Account))
    assert web.get("/accounts").json() == before


def test_transfer_that_met_an_outage_can_be_repeated(cluster: Cluster, web: httpx.Client) -> None:
    open_accounts(web, "hal", "ida")
    key = uuid4()
    for replica in cluster.replicas:
        replica.pause()
    status = pay(web, "hal", "ida", 30, key).status_code
    for replica in cluster.replicas:
        replica.resume()
    assert status == 503
    assert any(pay(web, "hal", "ida", 30, key).is_success for _ in range(3))
    assert web.get("/accounts/ida").json()["cents"] == 130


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

    monkeypatch.setenv("API_TOKEN", "secret")
    api = importlib.import_module("api")
    monkeypatch.setitem(api.app.dependency_overrides, api.shared_session, fail)
    web = httpx.AsyncClient(transport=httpx.ASGITransport(api.app, raise_app_exceptions=False))
    request = web.get("http://localhost/accounts", headers={"Authorization": "Bearer secret"})
    assert asyncio.run(request).status_code == status


def test_proxy_is_up_to_date() -> None:
    command = [sys.executable, "-m", "concoord", "object", "-o", "accounts.Account", "--aio"]
    subprocess.run([*command, "--check"], cwd=HERE, check=True)

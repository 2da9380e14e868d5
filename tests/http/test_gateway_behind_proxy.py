"""`concoord gateway` with the requests of reverse proxies, load balancers and containers."""

from __future__ import annotations

import contextlib
import http.client
import select
import signal
import socket
import subprocess
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD, Api, Dev

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    with Dev(tmp_path_factory.mktemp("proxy")) as dev:
        yield dev


def connect(api: Api) -> socket.socket:
    return socket.create_connection(("127.0.0.1", int(api.url.split(":")[-1])), 30)


def status_of(connection: socket.socket, head: str) -> int:
    connection.sendall(f"{head}\r\n\r\n".encode())
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        response.read()
        return response.status


def with_token(api: Api) -> str:
    return f"GET /v1/locks HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {api.token}"


def test_console_works_although_the_proxy_changes_the_host(dev: Dev) -> None:
    def post(api: Api, origin: str, **headers: str) -> object:
        return api.ask("POST", "call/Counter/add_and_get", [0], Origin=origin, **headers)

    origin = "https://console.example:8443"
    assert post(dev, origin, Sec_Fetch_Site="same-origin") == 0
    assert post(dev, origin) == "403 cross-site"
    with dev.gateway("--host", "Console.example") as api:
        assert post(api, origin) == 0
        assert post(api, origin, Host="console.example") == 0
        for site in ("same-site", "cross-site"):
            assert post(api, origin, Sec_Fetch_Site=site) == "403 cross-site"
        for other in ("https://console.example.org", "http://localhost:1", "null"):
            assert post(api, other) == "403 cross-site"


def test_watch_asks_the_proxy_not_to_buffer(dev: Dev) -> None:
    with (
        contextlib.closing(dev.send("GET", "watch/Map?name=m")) as connection,
        connection.getresponse() as events,
    ):
        assert events.headers["X-Accel-Buffering"] == "no"


@pytest.mark.parametrize("rest", ["HTTP/1.0", "HTTP/1.1\r\nHost: balancer.example"])
def test_only_the_health_check_needs_no_known_host(dev: Dev, rest: str) -> None:
    for path, expected in [("/livez", 200), ("/", 421), ("/v1/status", 421)]:
        with connect(dev) as connection:
            assert status_of(connection, f"GET {path} {rest}") == expected


def test_idle_timeout_applies_only_after_a_valid_token(dev: Dev) -> None:
    with (
        dev.gateway("--idle-timeout", "0.2") as api,
        connect(api) as stranger,
        connect(api) as known,
    ):
        assert status_of(stranger, "GET /livez HTTP/1.1") == 200
        assert status_of(known, with_token(api)) == 200
        assert known.recv(1) == b""
        assert status_of(stranger, "GET /livez HTTP/1.1") == 200


@pytest.mark.long
def test_connection_with_a_token_outlives_that_of_a_stranger(dev: Dev) -> None:
    with connect(dev) as known:
        assert status_of(known, with_token(dev)) == 200
        with connect(dev) as stranger:
            assert stranger.recv(1) == b""
        assert select.select([known], [], [], 1)[0] == []
        assert status_of(known, with_token(dev)) == 200


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGINT])
def test_gateway_handles_a_signal_and_releases_no_lock(dev: Dev, stop: signal.Signals) -> None:
    command = [*CONCOORD, "gateway", "-b", dev.bootstrap, "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            api = Api(process.stdout.readline().split()[-1], dev.token)
            api.ask("POST", f"call/Lock/acquire?name={stop.name}", Concoord_Session=api.session())
        finally:
            process.send_signal(stop)
    # Without a handler, the code would name the signal, and process 1 would ignore it.
    assert process.returncode == 0
    assert len(dev.ask("GET", f"objects/Lock?name={stop.name}")["holders"]) == 1

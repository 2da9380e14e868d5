"""Server-sent events: format, origins and tokens, and streams through crashes and restores."""

from __future__ import annotations

import contextlib
import functools
import http.server
import itertools
import json
import random
import re
import shutil
import subprocess
import tempfile
import threading
import time
import urllib.request
from typing import TYPE_CHECKING, Any

import pytest
from playwright.sync_api import sync_playwright
from publisher import Publisher
from support.cluster import Cluster as Replicas
from support.dev import CONCOORD, Api, Dev
from support.needs import require
from support.pages import blocks
from support.paths import CLASSES
from support.servers import reserved_port
from support.tokens import key_client

import concoord
from concoord.exception import ObjectCrashedError
from concoord.proxy import Map
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

SITE = "https://app.example.com"


def run(*words: str) -> str:
    return subprocess.check_output([*CONCOORD, *words], text=True).strip()


@contextlib.contextmanager
def gateway(address: str, *options: str, port: str = "0") -> Iterator[Api]:
    """Start a gateway, and kill it after the block."""
    command = [*CONCOORD, "gateway", "-b", address, "--listen", f"127.0.0.1:{port}", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Api(process.stdout.readline().split()[-1], token("--admin", "*"))
        finally:
            process.kill()


@functools.cache
def token(*rights: str) -> str:
    return subprocess.check_output([*key_client(), "web", *rights], text=True).strip()


class Stream:
    """A client of server-sent events."""

    def __init__(self, api: Api, path: str, **headers: str) -> None:
        self._connection = api.send("GET", f"events/{path}", **headers)
        self._response = self._connection.getresponse()
        assert self._response.headers["Content-Type"] == "text/event-stream", self._response.read()
        self.first = self.fields()
        self.id = self.first.get("id")
        self._has_failed = self.first["event"] == "error"

    def __enter__(self) -> Stream:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def fields(self) -> dict[str, str]:
        lines = itertools.takewhile(bool, (line.decode().strip() for line in self._response))
        return dict(line.split(": ", 1) for line in lines)

    def take(self, count: int) -> list[Any]:
        """Return the next values. The type of a problem is the last one."""
        values = []
        while len(values) < count and not self._has_failed:
            fields = self.fields()
            if fields.get("event") == "error":
                return [*values, json.loads(fields["data"])["type"]]
            self.id = fields["id"]
            values += [json.loads(fields["data"])] if "data" in fields else []
        return values


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, Publisher) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def api(cluster: Cluster) -> Iterator[Api]:
    with gateway(cluster.address, "--allow-origin", f"{SITE.upper()}:443/") as api:
        yield api


def test_stream_has_the_values_of_calls_that_succeed_and_continues_after_an_id(api: Api) -> None:
    day = {"$date": "2026-01-31"}
    with Stream(api, "Publisher?name=a") as stream:
        assert stream.first["event"] == "ready"
        start = stream.id
        api.ask("POST", "call/Publisher/say_and_fail?name=a", ["failed"])
        api.ask("POST", "call/Publisher/say?name=other", ["other"])
        api.ask("POST", "call/Publisher/say?name=a", ["two\n\nlines", day])
        assert stream.take(1) == ["two\n\nlines"]
        middle = stream.id
        assert stream.take(1) == [day]
    with Stream(api, f"Publisher?name=a&after={start}&plain=true", Last_Event_ID=middle) as stream:
        assert stream.take(1) == ["2026-01-31"]


def test_map_is_followed_by_key_or_prefix(api: Api) -> None:
    with Stream(api, "Map?name=m&key=7") as key, Stream(api, "Map?name=m&prefix=7") as prefix:
        for each in ("6", "7", 7):
            api.ask("POST", "call/Map/put?name=m", [each, None])
        api.ask("POST", "call/Map/clear?name=m")
        assert key.take(2) == [["put", 7, None], ["remove", 7]]
        assert prefix.take(2) == [["put", "7", None], ["remove", "7"]]
        api.ask("DELETE", "objects/Map?name=m")
        assert key.take(1) == ["urn:concoord:events-lost"]


@pytest.mark.parametrize(
    ("path", "problem"),
    [
        ("Map?after=-1", "400 bad-request"),
        ("Map?key=a&prefix=a", "400 bad-request"),
        ("Map?since=1", "400 bad-request"),
        ("Nothing", "404 not-found"),
        ("Publisher?after=999999999", "410 events-lost"),
        ("Publisher?key=a", "422 raised"),
        ("Lock", "422 raised"),
    ],
)
def test_invalid_request_gets_no_stream(api: Api, path: str, problem: str) -> None:
    assert api.ask("GET", f"events/{path}") == problem


def test_browser_can_get_lost_events_as_an_event(api: Api) -> None:
    with Stream(api, "Publisher?after=999999999&lost_event=true") as stream:
        assert stream.first["event"] == "lost"


def test_url_takes_only_a_token_that_reads_and_expires_and_only_for_events(api: Api) -> None:
    nobody, page = Api(api.url, ""), token("--read", "Map/seats", "--expires", "1d")
    with Stream(nobody, f"Map?name=seats&token={page}") as stream:
        assert stream.first["event"] == "ready"
    for path, problem in [
        (f"events/Map?name=secret&token={page}", "403 missing-right"),
        (f"events/Map?token={token('--read', '*')}", "403 missing-right"),
        (f"events/Map?token={token('--call', '*', '--expires', '1d')}", "403 missing-right"),
        ("events/Map?token=wrong", "401 invalid-token"),
        (f"call/Map/size?name=seats&token={page}", "401 invalid-token"),
    ]:
        assert nobody.ask("GET", path) == problem


def test_only_a_named_origin_is_allowed_and_it_still_needs_a_token(api: Api) -> None:
    def ask(client: Api, method: str, origin: str) -> tuple[int, str | None]:
        sent = client.send(method, "call/Map/size", Origin=origin, Sec_Fetch_Site="cross-site")
        with contextlib.closing(sent):
            response = sent.getresponse()
            return response.status, response.headers["Access-Control-Allow-Origin"]

    nobody = Api(api.url, "")
    assert ask(api, "GET", SITE) == ask(nobody, "OPTIONS", SITE) == (200, SITE)
    assert ask(nobody, "GET", SITE) == (401, SITE)
    for other in ("http://app.example.com", f"{SITE}:444", f"{SITE}.example.org", "null"):
        assert ask(api, "GET", other) == ask(api, "OPTIONS", other) == (403, None)
    for wrong in ("*", "https://*.example.com", f"{SITE}/page", "app.example.com"):
        command = [*CONCOORD, "gateway", "--allow-origin", wrong]
        assert b"one origin" in subprocess.run(command, capture_output=True, check=False).stderr


@pytest.mark.long
def test_dev_allows_a_named_origin(tmp_path: Path) -> None:
    with Dev(tmp_path, "--allow-origin", SITE) as dev:
        assert dev.ask("GET", "call/Map/size", Origin=SITE) == 0
        assert dev.ask("GET", "call/Map/size", Origin=f"{SITE}:444") == "403 cross-site"


@pytest.mark.long
def test_slow_reader_gets_an_error_and_delays_nobody(cluster: Cluster, api: Api) -> None:
    run("quota", "-b", cluster.address, "--events", "2MiB")
    with (
        concoord.connect(cluster.address, name="busy") as busy,
        Stream(api, "Publisher?name=busy") as slow,
        Stream(api, "Publisher?name=busy") as fast,
    ):
        values = [f"{number:>500000}" for number in range(80)]
        for value in values:
            busy.say(value)
            assert fast.take(1) == [value]
        *received, last = slow.take(len(values))
    assert (last, received == values[: len(received)]) == ("urn:concoord:events-lost", True)
    usage = json.loads(run("quota", "-b", cluster.address, "--json"))["events"]
    assert 1 << 20 < usage["hosted"] <= usage["limit"] == 2 << 20


def test_operators_see_readers_and_publishers(cluster: Cluster, api: Api) -> None:
    def publishers() -> int:
        return json.loads(run("quota", "-b", cluster.address, "--json"))["events"]["publishers"]

    def await_readers(count: int) -> None:
        def of(address: str) -> int:
            with urllib.request.urlopen(f"http://{address}/metrics") as reply:
                return int(re.search(rb"\nconcoord_event_readers (\d+)", reply.read())[1])

        deadline = time.monotonic() + 20
        while sum(of(replica.address) for replica in cluster.replicas) != count:
            assert time.monotonic() < deadline
            time.sleep(0.02)

    before = publishers()
    await_readers(0)
    with Stream(api, "Map?name=one"), Stream(api, "Map?name=two"):
        await_readers(2)
    await_readers(0)
    assert publishers() - before == 2 * (800 + len("concoord.object.map.Map") + 3)
    assert "KiB for publishers" in run("quota", "-b", cluster.address)


class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()


@pytest.mark.long
def test_page_of_another_site_continues_after_its_gateway_is_killed(cluster: Cluster) -> None:
    require("chromium")
    (example,) = blocks("docs/guide/http.md", "javascript")
    start = f"""([gateway, token]) => new Promise((done) => {{
        window.seen = [];
        const show = (value) => seen.push(value[1]);
        class EventSource extends window.EventSource {{
            constructor(url) {{ super(url); this.addEventListener("ready", () => done()); }}
        }}
        {example}
    }})"""
    put = """([url, token]) => fetch(`${url}/v1/call/Map/put?name=seats`, {
        method: "POST", body: '["A1", 1]', headers: {Authorization: `Bearer ${token}`}})"""
    with (
        http.server.ThreadingHTTPServer(("127.0.0.1", 0), Page) as site,
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=shutil.which("chromium")) as browser,
    ):
        site.timeout, origin = 30, f"http://127.0.0.1:{site.server_port}"
        threading.Thread(target=site.handle_request, daemon=True).start()
        page = browser.new_page()
        page.goto(origin)
        with gateway(cluster.address, "--allow-origin", origin) as first:
            page.evaluate(start, [first.url, token("--read", "Map/seats", "--expires", "1d")])
            page.evaluate(put, [first.url, first.token])
            page.wait_for_function("seen.length == 1")
        with page.expect_response(lambda response: response.status == 502):
            page.route("**/v1/events/**", lambda route: route.fulfill(status=502), times=1)
        with Map(cluster.address, name="seats") as seats:
            seats.put("A2", 2)
        with gateway(cluster.address, "--allow-origin", origin, port=first.url.rpartition(":")[2]):
            page.wait_for_function("seen.length == 2")
        assert page.evaluate("seen") == ["A1", "A2"]


@pytest.mark.usefixtures("cluster")  # it creates the key file
@pytest.mark.long
def test_browser_is_not_turned_away_while_the_cluster_is_unreachable() -> None:
    with (
        reserved_port() as port,
        gateway(f"127.0.0.1:{port}") as lonely,
        Stream(lonely, "Map", Last_Event_ID="1") as stream,
    ):
        assert json.loads(stream.first["data"])["status"] == 503
        assert lonely.ask("GET", "call/Map/size", Last_Event_ID="1") == "503 unavailable"


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2])
def test_each_event_arrives_once_through_kills_of_gateways_workers_and_replicas(seed: int) -> None:
    choice = random.Random(seed)
    with (
        Cluster(3, Publisher, durable=True) as cluster,
        concoord.connect(cluster.address) as publisher,
    ):

        def crash_workers() -> None:
            with pytest.raises(ObjectCrashedError):
                publisher.say_and_crash()

        def restart_leader() -> None:
            leader = cluster.leader
            leader.kill()
            leader.restart()

        def save_and_restart() -> None:
            with tempfile.TemporaryDirectory() as folder:
                run("snapshot", "save", "-b", cluster.address, f"{folder}/backup")
            cluster.restart()

        faults = [crash_workers, restart_leader, save_and_restart]
        choice.shuffle(faults)
        last, received = "0", []
        for fault in [*faults, lambda: None]:
            with gateway(cluster.address) as api:
                stream = Stream(api, "Publisher", Last_Event_ID=last)
                for _ in range(choice.randint(2, 30)):
                    publisher.next()
                fault()
                count = publisher.next()
                while len(received) < count:
                    with stream:
                        values = stream.take(count - len(received))
                    received += [each for each in values if each != "urn:concoord:unavailable"]
                    last = stream.id or last
                    stream = Stream(api, "Publisher", Last_Event_ID=last)
                # The gateway is killed before this one is read.
                publisher.next()
            stream.__exit__()
        assert received == list(range(1, count + 1))


@pytest.mark.long
def test_backup_has_its_events_and_refuses_later_positions(tmp_path: Path) -> None:
    backup, folder = tmp_path / "backup", CLASSES
    with Replicas() as old, Replicas() as new:
        old.start("publisher.Publisher")
        with concoord.connect(old.bootstrap) as publisher:
            publisher.say("a", "b")
            run("snapshot", "save", "-b", old.bootstrap, str(backup))
            publisher.say("lost")
        new.restore(backup, None, folder)
        with gateway(new.bootstrap) as api:
            assert api.ask("GET", "events/Publisher?after=3") == "410 events-lost"
            api.ask("POST", "call/Publisher/say", ["c", "d"])
            assert api.ask("GET", "events/Publisher?after=3") == "410 events-lost"
            with Stream(api, "Publisher?after=1") as stream:
                assert stream.take(3) == ["b", "c", "d"]
                assert int(stream.id) < 2**53

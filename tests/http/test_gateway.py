"""`concoord gateway`: calls, retries, sessions, watches, and refused requests."""

from __future__ import annotations

import contextlib
import json
import os
import re
import select
import shutil
import socket
import ssl
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest
from openapi_spec_validator import validate
from support.dev import CONCOORD, Api, Dev
from support.needs import require
from support.pages import blocks
from support.paths import ROOT
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    folder = tmp_path_factory.mktemp("gateway")
    (folder / "invoices.py").write_text(blocks("docs/tutorial.md", "python")[0])
    with Dev(folder, "invoices.Invoices") as dev:
        yield dev


def waiters(api: Api, object_path: str) -> int:
    return len(api.ask("GET", f"objects/{object_path}")["waiters"])


@pytest.mark.long
@pytest.mark.pages
def test_examples_of_the_guide_print_what_it_shows(dev: Dev) -> None:
    require("curl", "jq")
    lines = "".join(blocks("docs/guide/http.md", "console")).splitlines()
    script = "\n".join(line[2:] for line in lines if line.startswith("$ "))
    expected = "\n".join(line for line in lines if line and not line.startswith("$ "))
    # The last command reads events until its time is up, which is the exit code 28 of curl.
    script = script.replace("http://127.0.0.1:8140", dev.url) + " || test $? = 28"
    environment = {**os.environ, "TOKEN": dev.token}
    output = subprocess.check_output(["bash", "-c", script], env=environment, text=True)
    assert output.replace("\n\n", "\n").strip() == expected


def test_openapi_document_lists_each_problem() -> None:
    source = (ROOT / "crates/concoord-gateway/src/problem.rs").read_text()
    document = (ROOT / "crates/concoord-gateway/src/openapi.json").read_text()
    assert re.findall(r'\((\d+), "(\S+)"', source) == re.findall(r"- (\d+) `(\S+)`", document) != []


@pytest.mark.long
def test_call_with_a_key_runs_once_at_two_gateways_at_the_same_time(dev: Dev) -> None:
    def issue(api: Api, key: int) -> int:
        path = "call/Invoices/issue?name=race"
        return api.ask("POST", path, ["Ada", 1], Idempotency_Key=f"race-{key}")

    with dev.gateway() as other, ThreadPoolExecutor(8) as threads:
        results = list(threads.map(issue, [dev, other] * 50, sorted([*range(50)] * 2)))
    assert results[::2] == results[1::2]
    assert sorted(results[::2]) == list(range(1, 51))
    # The other gateway is dead now.
    assert [issue(dev, key) for key in range(50)] == results[::2]
    reused = dev.ask("POST", "call/Invoices/issue?name=race", ["Bob", 1], Idempotency_Key="race-0")
    assert reused == "422 key-reused"


def test_transaction_with_a_key_runs_once_and_converts_its_arguments(dev: Dev) -> None:
    issue = {"class": "Invoices", "name": "together", "method": "issue", "args": ["Ada", 1]}
    wrong = {**issue, "args": {"customer": "Ada", "cents": 0.5}}
    with contextlib.closing(dev.send("POST", "transaction", {"calls": [issue, wrong]})) as sent:
        problem = json.load(sent.getresponse())
    assert (problem["call"], problem["errors"][0]["field"]) == (1, "cents")
    both = {"calls": [issue, issue]}
    with dev.gateway() as other:
        for api in (dev, other):
            assert api.ask("POST", "transaction", both, Idempotency_Key="t") == {"results": [1, 2]}
    reused = dev.ask("POST", "transaction", {"calls": [issue]}, Idempotency_Key="t")
    assert reused == "422 key-reused"
    remove = {**issue, "method": "__concoordremove__", "args": []}
    assert dev.ask("POST", "transaction", {"calls": [remove, issue]}) == {"results": [True, 1]}


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"object": "a"}, "400 bad-request"),
        ({"class": "Queue", "method": "qsize"}, "400 bad-request"),
        ({"method": "__concoordcode__"}, "404 not-found"),
        ({"guard": "Lock/free/1"}, "412 fenced"),
        ({"class": "Invoices", "method": "issue", "args": ["Ada", 1]}, "422 raised"),
        ({"class": "Map", "method": "put", "args": ["a", 1, True]}, "428 session-required"),
    ],
)
def test_invalid_call_refuses_its_whole_transaction(dev: Dev, changes: dict, problem: str) -> None:
    add = {"class": "Counter", "name": "refused", "method": "increment"}
    assert dev.ask("POST", "transaction", {"calls": [add, add | changes]}) == problem
    assert dev.ask("GET", "call/Counter/get?name=refused") == 0


def test_waiting_call_survives_a_disconnection_only_with_a_key(dev: Dev) -> None:
    with contextlib.closing(dev.send("POST", "call/Queue/get?name=q")):
        until(lambda: waiters(dev, "Queue?name=q") == 1)
    until(lambda: waiters(dev, "Queue?name=q") == 0)
    with contextlib.closing(dev.send("POST", "call/Queue/get?name=q", Idempotency_Key="get")):
        until(lambda: waiters(dev, "Queue?name=q") == 1)
    with dev.gateway("--timeout", "1") as other:
        assert (
            other.ask("POST", "call/Queue/get?name=q", Idempotency_Key="get") == "409 in-progress"
        )
        dev.ask("POST", "call/Queue/put?name=q", ["item"])
        assert other.ask("POST", "call/Queue/get?name=q", Idempotency_Key="get") == "item"
    assert dev.ask("GET", "call/Queue/qsize?name=q") == 0


def test_replies_have_the_warnings_of_a_semaphore(dev: Dev) -> None:
    holder, other = dev.session(), dev.session()
    dev.ask("POST", "call/Semaphore/acquire?name=reset", Concoord_Session=holder)
    dev.ask("POST", "call/Semaphore/__concoordinit__?name=reset", [1])
    release = dev.send("POST", "call/Semaphore/release?name=reset", Concoord_Session=other)
    with contextlib.closing(release):
        assert "a permit too many" in json.load(release.getresponse())["warnings"][0]
    assert "still in use" in dev.ask("DELETE", "objects/Semaphore?name=reset")["warnings"][0]


def test_lock_passes_on_when_the_session_of_its_holder_expires(dev: Dev) -> None:
    acquire = "call/Lock/acquire?name=ttl"
    silent, patient = dev.session(ttl=3), dev.session()
    first = dev.ask("POST", acquire, Concoord_Session=silent, Idempotency_Key="lock")
    # A waiting call does not keep its session alive.
    assert dev.ask("POST", "call/Event/wait", Concoord_Session=silent) == "410 session-ended"
    assert dev.ask("POST", acquire, Concoord_Session=patient) > first
    # The stored result must not make another session believe that it holds the lock.
    retry = dev.ask("POST", acquire, Concoord_Session=dev.session(), Idempotency_Key="lock")
    assert retry == "422 key-reused"
    assert dev.ask("PUT", f"sessions/{silent}") == "410 session-ended"
    assert dev.ask("POST", acquire, Concoord_Session=silent) == "410 session-ended"


@pytest.mark.parametrize(
    ("path", "body", "problem"),
    [
        ("call/Lock/acquire", [], "428 session-required"),
        ("call/Map/put", ["a", 1, True], "428 session-required"),
        ("call/Counter/increment?nmae=a", [], "400 bad-request"),
        ("call/Counter/increment?guard=Lock", [], "400 bad-request"),
        ("call/Counter/increment", b"[" * 100_000, "400 bad-request"),
        ("call/Counter/increment", [{"$int": "9" * 3_000_000}], "400 bad-request"),
        ("call/Counter/increment", b"\xff", "400 bad-request"),
        ("call/Counter/increment", [1, 2], "422 raised"),
        ("call/Map/put", ["a", "x" * (5 << 20)], "413 too-large"),
        ("call/Counter/decrease", [], "404 not-found"),
        ("call/Counter/__concoordrevoke__", ["dev", 0], "404 not-found"),
        ("call/Nothing/get", [], "404 not-found"),
        ("sessions", {"ttl": 0}, "400 bad-request"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_invalid_request_gets_its_problem(dev: Dev, path: str, body: object, problem: str) -> None:
    assert dev.ask("POST", path, body) == problem


def test_get_changes_nothing(dev: Dev) -> None:
    assert dev.ask("GET", "call/Counter/increment") == "400 bad-request"


def test_watch_ends_in_the_cluster_when_its_client_disconnects(dev: Dev) -> None:
    def watchers() -> int:
        return dev.ask("GET", "objects/Counter?name=watched")["watchers"]

    with contextlib.closing(dev.send("GET", "watch/Counter?name=watched")) as connection:
        events = connection.getresponse()
        assert (events.readline(), watchers()) == (b"event: ready\n", 1)
        for _ in range(20):
            dev.ask("POST", "call/Counter/increment?name=watched")
        data = (json.loads(line[5:]) for line in events if line.startswith(b'data: {"'))
        assert [next(data)["change"] for _ in range(20)] == list(range(1, 21))
    until(lambda: watchers() == 0)


def test_strangers_and_greedy_tokens_block_no_other_token(dev: Dev) -> None:
    greedy = dev.key("client", "greedy", "--read", "nothing")
    chunked = (
        "POST /v1/call/Counter/increment HTTP/1.1\r\nHost: localhost\r\n"
        f"Authorization: Bearer {greedy}\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    with dev.gateway() as api, contextlib.ExitStack() as stack:
        address = ("127.0.0.1", int(api.url.split(":")[-1]))
        heads = ["G"] * 520 + [chunked] * 30
        sockets = [stack.enter_context(socket.create_connection(address, 10)) for _ in heads]
        for each, head in zip(sockets[100:], heads[100:], strict=True):
            each.sendall(head.encode())
        assert sockets[0].recv(1) == b""
        assert api.ask("POST", "call/Counter/add_and_get?name=honest", [1]) == 1
        # No greedy request had to time out first.
        assert select.select(sockets[-30:], [], [], 0)[0] == []


def test_other_sites_and_host_names_are_refused(dev: Dev) -> None:
    assert dev.ask("GET", "locks", Host="evil.example:8140") == "421 unknown-host"
    for origin in ("http://evil.example", "http://127.0.0.1:1", "null"):
        assert dev.ask("POST", "call/Counter/increment", Origin=origin) == "403 cross-site"
    assert dev.ask("GET", "locks", Sec_Fetch_Site="same-site") == "403 cross-site"
    assert dev.ask("GET", "call/Counter/get", Origin=dev.url) == 0


def test_missing_forged_and_foreign_tokens_are_refused(dev: Dev, tmp_path: Path) -> None:
    key = ["--key", tmp_path / "keys"]
    subprocess.run([*CONCOORD, "key", "show", *key], check=True, capture_output=True)
    foreign = subprocess.check_output([*CONCOORD, "key", "client", "a", "--call", "*", *key])
    forged = dev.token[:-8] + dev.token[-8:].swapcase()
    for token in ("", "secret", forged, foreign.decode().strip()):
        assert Api(dev.url, token).ask("GET", "status") == "401 invalid-token"


@pytest.mark.long
def test_token_has_only_its_rights_and_loses_them_when_revoked(dev: Dev) -> None:
    web = Api(dev.url, dev.key("client", "web", "--call", "visits", "--read", "secret"))
    assert web.ask("POST", "call/Counter/increment_and_get?name=visits") == 1
    for method, path in [
        ("POST", "call/Counter/increment?name=secret"),
        ("POST", "call/Counter/__concoordinit__?name=visits"),
        ("GET", "call/Counter/get?name=other"),
        ("GET", "watch/Counter?name=other"),
        ("GET", "objects/Counter?name=other"),
        ("GET", "locks"),
        ("POST", f"members/{dev.leader()}/kill"),
    ]:
        assert web.ask(method, path) == "403 missing-right", path
    assert web.ask("DELETE", f"sessions/{dev.session()}") == "410 session-ended"
    dev.key("revoke", "web", "-b", dev.bootstrap)
    until(lambda: web.ask("GET", "call/Counter/get?name=visits") == "401 invalid-token")


def test_other_hosts_are_served_only_with_a_certificate(dev: Dev, tmp_path: Path) -> None:
    require("openssl")
    command = [*CONCOORD, "gateway", "--listen", "0.0.0.0:0"]
    assert subprocess.run(command, capture_output=True, check=False).returncode == 2
    create = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out chain -subj /CN=test"
    name = ["-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run([*create.split(), *name], cwd=tmp_path, check=True, capture_output=True)
    files = ("--tls-cert", tmp_path / "chain", "--tls-key", tmp_path / "key")
    context = ssl.create_default_context(cafile=tmp_path / "chain")
    shutil.copy(tmp_path / "chain", tmp_path / "plain")
    # The files are saved as on Windows.
    for file, encoding in [(tmp_path / "chain", "utf-8-sig"), (tmp_path / "key", "utf-16")]:
        file.write_text(file.read_text(), encoding, newline="\r\n")
    with dev.gateway(*files, "--host", "api.example") as api:
        headers = {"Authorization": f"Bearer {dev.token}", "Host": "api.example"}
        request = urllib.request.Request(f"{api.url}/v1/status", headers=headers)
        with urllib.request.urlopen(request, context=context) as reply:
            assert len(json.load(reply)["members"]) == 3
        require("curl")
        curl = "curl", "-s", "--cacert", tmp_path / "plain", "--oauth2-bearer", dev.token
        call = "-w", "%{http_version}", "-d", "[1, 2]", f"{api.url}/v1/call/Map/setdefault?name=h2"
        assert subprocess.check_output([*curl, *call], text=True) == '{"result":2}\n2'


def test_searches_take_a_date_and_refuse_a_long_name(dev: Dev) -> None:
    assert dev.ask("GET", "history?since=2999-12-28")["records"] == []
    for query in "history?class=Map&name=", "objects?class=Map&prefix=":
        assert dev.ask("GET", query + "x" * 1025) == "400 bad-request"


def test_quotas_include_the_events(dev: Dev) -> None:
    assert dev.ask("GET", "quotas")["events"]["limit"] == 32 << 20


@pytest.mark.long
def test_openapi_document_is_valid_and_has_the_types_of_the_class(dev: Dev) -> None:
    document = dev.ask("GET", "openapi.json")
    validate(document)
    body = document["paths"]["/v1/call/Invoices/issue"]["post"]["requestBody"]
    properties = body["content"]["application/json"]["schema"]["properties"]
    assert properties == {"customer": {"type": "string"}, "cents": {"type": "integer"}}


def test_openapi_document_can_be_limited_to_the_classes_of_the_user(dev: Dev) -> None:
    whole = dev.ask("GET", "openapi.json?unknown=1")
    own = dev.ask("GET", "openapi.json?own=true")
    assert "Invoices" in [tag["name"] for tag in own["tags"]]
    assert not any(tag["x-class"].startswith("concoord.") for tag in own["tags"])
    assert own["paths"]["/v1/call/Invoices/issue"] == whole["paths"]["/v1/call/Invoices/issue"]
    assert "/v1/call/Map/put" in whole["paths"].keys() - own["paths"].keys()


@pytest.mark.long
def test_generated_typescript_client_compiles_and_runs(dev: Dev, tmp_path: Path) -> None:
    require("npm")
    shutil.copytree(ROOT / "examples/typescript", tmp_path, dirs_exist_ok=True)
    (tmp_path / "openapi.json").write_text(json.dumps(dev.ask("GET", "openapi.json")))
    environment = {**os.environ, "GATEWAY": dev.url, "TOKEN": dev.token}
    line = "npm install --no-audit --no-fund && npm start"
    output = subprocess.check_output(line, shell=True, cwd=tmp_path, env=environment, text=True)
    assert output.endswith("attempt 1: 5\nattempt 2: 5\nread: 5\n")

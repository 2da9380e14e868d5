"""Requests as clients write them, and replies as their parsers and libraries need them.

`JSON_DOCUMENTS` may name a folder with further valid documents, such as those of JSONTestSuite.
"""

from __future__ import annotations

import contextlib
import gzip
import json
import os
import subprocess
import zlib
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import TYPE_CHECKING, Any

import jsonschema
import pytest
from support.browser import gateway, token
from support.cluster import Cluster
from support.dev import CONCOORD, Api
from support.paths import CLASSES
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from http.client import HTTPResponse

LIMITER, JOBS = "concoord.object.ratelimiter.RateLimiter", "concoord.object.jobs.Jobs"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        cluster.start("mirror.Mirror", 1, "-o", LIMITER, folder=CLASSES)
        yield cluster


@pytest.fixture(scope="module")
def api(cluster: Cluster) -> Iterator[Api]:
    with gateway(cluster.bootstrap) as api:
        yield api


def exchange(api: Api, *request: Any, **headers: str) -> tuple[HTTPResponse, Any]:
    """Return a response, and its JSON if it has a body."""
    with contextlib.closing(api.send(*request, **headers)) as connection:
        response = connection.getresponse()
        return response, json.loads(response.read() or "null")


def run(cluster: Cluster, *words: str) -> str:
    command = [*CONCOORD, *words, "-b", cluster.bootstrap]
    return subprocess.check_output(command, text=True)


DOCUMENTS = [
    "[-0, 0, -0.0, -0e0, 0E+2, 7e-0, 1E21, -2.5e-3, 4e-400, 0." + "0" * 90 + "3]",
    "-0",
    f"[{2**53 + 1}, {2**63}, {-(2**63) - 1}, {2**64}, {-(10**40)}, {10**40}.0]",
    r'["\u0000\b\f\n\r\t\/\\\"", "\\", -0, "\\\"", "-0, NaN, 99999999999999999999"]',
    r'["\uD83E\uDD80\ud83e\udd80", "\uFFFE\uffff\uDBFF\uDFFF", "\u200B\u005c"]',
    '"\x7f\u2028\u2029\ufeff\ufffd\U0010ffff é"',
    r'{"": 1, "K": 1, "z\u0000": {}, "k": -0, "$a": [], "$b": null}',
    ' \t\r\n[ [ ] , { } , true,false,null,{ "a" : [ -0 ] } ]\n',
    "[" * 90 + "]" * 90,
    '{"a":' * 90 + "1" + "}" * 90,
]


def test_json_arrives_in_a_method_as_python_reads_it(api: Api) -> None:
    documents = [text.encode() for text in DOCUMENTS]
    if folder := os.environ.get("JSON_DOCUMENTS"):
        further = [file.read_bytes() for file in sorted(Path(folder).glob("*.json"))]
        assert further
        documents += further
    for document in documents:
        # `repr` also tells 0 from 0.0, and shows the order of keys.
        expected = repr(json.loads(document))
        for body in b"[%s]" % document, b'{"value": %s}' % document:
            assert api.ask("POST", "call/Mirror/spell", body) == expected, document
        body = b'{"calls": [{"class": "Mirror", "method": "spell", "args": [%s]}]}' % document
        assert api.ask("POST", "transaction", body) == {"results": [expected]}, document


@pytest.mark.parametrize(
    ("part", "cause"),
    [
        ('"name": null', "can't be null"),
        ('"args": null', "can't be null"),
        ('"guard": null', "can't be null"),
        ('"args": {"by": 5, "by": 500}', 'the key "by" is given twice'),
        ('"args": [[{"a": 1, "\\u0061": 2}]]', 'the key "a" is given twice'),
    ],
)
def test_transaction_refuses_nulls_and_repeated_keys(api: Api, part: str, cause: str) -> None:
    body = f'{{"calls": [{{"class": "Counter", "method": "increment", {part}}}]}}'
    response, problem = exchange(api, "POST", "transaction", body.encode())
    assert (response.status, cause in problem["detail"]) == (400, True), problem


@pytest.mark.parametrize(("path", "key"), [("call/Counter/increment", b"by"), ("sessions", b"ttl")])
def test_repeated_key_of_a_body_is_refused(api: Api, path: str, key: bytes) -> None:
    assert api.ask("POST", path, b'{"%s": 5, "%s": 500}' % (key, key)) == "400 bad-request"


def test_every_body_may_have_a_byte_order_mark(api: Api) -> None:
    def ask(path: str, body: object) -> Any:
        text = json.dumps(body, indent=2).replace("\n", "\r\n")
        return api.ask("POST", path, text.encode("utf-8-sig"))

    assert ask("call/Mirror/spell", ["a"]) == "'a'"
    call = {"class": "Mirror", "method": "spell", "args": [1]}
    assert ask("transaction", {"calls": [call]}) == {"results": ["1"]}
    assert ask("sessions", {"ttl": 7})["ttl"] == 7


@pytest.mark.parametrize("path", ["call/Mirror/spell", "transaction", "sessions"])
def test_refusal_of_a_body_names_its_encoding(api: Api, path: str) -> None:
    for body, coding, status, cause in [
        (gzip.compress(b"[1]"), "gzip", 415, "gzip"),
        (gzip.compress(b"[1]"), "identity", 400, "not valid UTF-8"),
        (zlib.compress(b"[1]"), "deflate", 415, "deflate"),
        (b"[1]", "gzip", 415, "gzip"),
        ("[1]".encode("utf-16")[:-1], "identity", 400, "not valid UTF-16"),
        ('["é"]'.encode("cp1252"), "identity", 400, "not valid UTF-8"),
    ]:
        _, problem = exchange(api, "POST", path, body, Content_Encoding=coding)
        assert problem["status"] == status
        assert cause in problem["detail"]


def test_charset_as_the_content_encoding_is_ignored(api: Api) -> None:
    assert api.ask("POST", "call/Mirror/spell", [1], Content_Encoding="utf-8") == "1"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_byte_order_mark_of_a_body_is_honoured(api: Api, encoding: str) -> None:
    _, answer, *_ = exchange(api, "POST", "call/Mirror/spell", '["é"]'.encode(encoding))
    assert answer == {"result": "'é'"}


def test_refusal_of_a_value_names_a_form_that_works(api: Api) -> None:
    for value in {"$ref": "#/a"}, {"$gt": 5}, {"$set": {"a": 1}}, {"$date": 5}, float("-inf"):
        detail = exchange(api, "POST", "call/Mirror/spell", [value])[1]["detail"]
        assert '{"$' in detail, detail
        form = detail[detail.index('{"$') :]
        if isinstance(value, dict):
            form = form.replace("VALUE", json.dumps(*value.values()))
        assert api.ask("POST", "call/Mirror/spell", f"[{form}]".encode()) == repr(value)


def test_client_that_sends_a_whole_large_body_gets_its_refusal(api: Api) -> None:
    body = bytes(20 << 20)
    assert api.ask("POST", "call/Mirror/spell", body) == "413 too-large"
    assert api.ask("POST", "nowhere", body) == "404 not-found"
    assert Api(api.url, "wrong").ask("POST", "call/Mirror/spell", body) == "401 invalid-token"


def test_errors_cut_the_input_that_they_repeat(api: Api, cluster: Cluster) -> None:
    long = "é" * 4000
    escaped = "%C3%A9" * 4000
    call = {"class": "Mirror", "method": "spell"}
    bodies = [long, [{"$bytes": long}], [{f"${long}": 1}], {long: 1}]
    calls = [long, call | {long: 1}, *(call | {key: long} for key in ("class", "method", "guard"))]
    queries = [
        *("call/{}/get", "call/Mirror/{}", "call/Mirror/double?{}=1", "objects?class={}"),
        *("history?before={}", "history?class={}", "events/{}", "watch/Map?{}"),
    ]
    for request in [
        *(("POST", "call/Mirror/spell", body) for body in bodies),
        *(("POST", "transaction", {"calls": [each]}) for each in calls),
        *(("GET", query.format(escaped)) for query in queries),
    ]:
        _, problem = exchange(api, *request)
        assert len(problem["detail"]) < 1100, problem["detail"][:100]
    assert len(cluster.run("call", long, "-b", cluster.bootstrap, folder=CLASSES).stderr) < 1100


def test_wrong_http_method_gets_the_allowed_ones(api: Api) -> None:
    assert api.ask("PUT", "call/Counter/increment") == "405 wrong-method"
    paths = api.ask("GET", "openapi.json")["paths"]
    fixed = {path: item for path, item in paths.items() if not path.startswith("/v1/call/")}
    assert len(fixed) > 10
    for path, item in fixed.items():
        response, _ = exchange(api, "PATCH", path.removeprefix("/v1/"))
        allowed = {*map(str.upper, item), *(["HEAD"] if "get" in item else [])}
        assert (response.status, set(response.headers["Allow"].split(", "))) == (405, allowed)
    for path in "call/Counter/get", "status", "events/Map", "watch/Map":
        response, body = exchange(api, "HEAD", path)
        assert (response.status, body) == (200, None)


def test_rate_limiter_tells_when_to_retry(api: Api) -> None:
    acquire = "POST", "call/RateLimiter/acquire", {"key": "a", "rate": 1, "per": 100, "timeout": 0}
    assert exchange(api, *acquire)[0].status == 200
    response, problem = exchange(api, *acquire)
    assert problem["exception"]["name"] == "RateLimitedError"
    assert "Retry-After" in response.headers
    assert 90 < int(response.headers["Retry-After"]) <= 100


def test_retry_may_have_another_order_of_keys(api: Api) -> None:
    first, second = {"z": [{"y": 1, "x": 2}], "a": 3}, {"a": 3, "z": [{"x": 2, "y": 1}]}
    attempts = [(first, "k"), (second, "k")]
    for args, key in attempts:
        described = api.ask("POST", "call/Mirror/describe?name=one", args, Idempotency_Key=key)
        assert described == repr(((), first, 1))
    for args, key in reversed(attempts):
        calls = [{"class": "Mirror", "name": "all", "method": "describe", "args": args}]
        key_of_all = key.replace("k", "all")
        results = api.ask("POST", "transaction", {"calls": calls}, Idempotency_Key=key_of_all)
        assert results == {"results": [repr(((), second, 1))]}
    for key in '"remove"', '"remove"':
        assert api.ask("DELETE", "objects/Mirror?name=all", Idempotency_Key=key)["removed"]
    assert not api.ask("DELETE", "objects/Mirror?name=all", Idempotency_Key="remove")["removed"]
    other = {"a": 3, "z": [{"x": 1, "y": 2}]}
    reused = api.ask("POST", "call/Mirror/describe?name=one", other, Idempotency_Key="k")
    assert reused == "422 key-reused"


def test_durations_and_times_are_read_as_people_write_them(api: Api) -> None:
    for ttl in 90, 90.0, "90", "90s", "1m30s", "1.5m", "1.25 min 15 seconds":
        assert exchange(api, "POST", "sessions", {"ttl": ttl})[1].get("ttl") == 90, ttl
    for ttl in "2h", "1500ms", "-5s", "1m30", "soon", None:
        assert api.ask("POST", "sessions", {"ttl": ttl}) == "400 bad-request"
    api.ask("POST", "call/Counter/increment?name=timed")
    earlier = datetime.now(timezone(timedelta(hours=2))) - timedelta(hours=1)
    for time in "1h30m", "1.5h", "2d", "1.5 days", earlier.isoformat():
        until = time.replace(" ", "%20")
        assert api.ask("GET", f"history?name=timed&until={until}")["records"] == []


def test_arguments_that_are_durations_take_units(api: Api, cluster: Cluster) -> None:
    assert api.ask("POST", "call/Map/put?name=aged", {"key": 1, "value": 1, "ttl": "1h"}) is None
    assert api.ask("POST", "call/Event/wait?name=unset", ["1ms"]) is False
    assert api.ask("POST", "call/Event/wait?name=unset", ["soon"]) == "400 bad-request"
    assert run(cluster, "call", "wait", '["1ms"]', "--class", "Event") == "false\n"


def test_ready_made_classes_take_units(api: Api) -> None:
    limit = {"key": "units", "rate": 1, "per": "1h", "timeout": "1s"}
    assert isinstance(api.ask("POST", "call/RateLimiter/acquire", limit), float)
    refused, _ = exchange(api, "POST", "call/RateLimiter/acquire", limit)
    assert 3500 < int(refused.headers["Retry-After"]) <= 3600
    _, problem = exchange(api, "POST", "call/RateLimiter/acquire", limit | {"per": "1M"})
    assert "per: expected a number of seconds, or text" in problem["detail"]


def test_detail_names_the_cause(api: Api) -> None:
    for request, cause in [
        (("POST", "call/Map/pop?name=empty", [8]), "KeyError: 8"),
        (("POST", "transaction", [{"class": "Counter", "method": "get"}]), "not an array"),
        (("GET", "call/Counter/get?int=safe"), '"ints"'),
    ]:
        assert cause in exchange(api, *request)[1]["detail"]


LARGE = [2**53 - 1, 2**53, -(2**63), 2**64, 2.0**60, str(2**60)]
SAFE = [LARGE[0], *({"$int": str(it)} for it in LARGE[1:4]), *LARGE[4:]]


def first_data(events: HTTPResponse) -> Any:
    """Return the data of the first event after `ready`."""
    data = (line[5:] for line in events if line.startswith(b"data:") and line != b"data: {}\n")
    return json.loads(next(data))


@pytest.mark.parametrize("query", ["ints=safe", "ints=safe&plain=True"])
def test_calls_and_streams_have_safe_integers_on_request(api: Api, query: str) -> None:
    def stream(path: str) -> HTTPResponse:
        return stack.enter_context(contextlib.closing(api.send("GET", path))).getresponse()

    with contextlib.ExitStack() as stack:
        events, watch = stream(f"events/Mirror?{query}"), stream(f"watch/Map?{query}")
        assert api.ask("POST", f"call/Mirror/publish?{query}", [SAFE]) == SAFE
        calls = [
            {"class": "Map", "method": method, "args": ["k", LARGE]} for method in ("put", "get")
        ]
        assert api.ask("POST", f"transaction?{query}", {"calls": calls})["results"][1] == SAFE
        assert first_data(events) == SAFE
        assert first_data(watch)["change"] == ["put", "k", SAFE]
    assert api.ask("GET", f"call/Mirror/double?arg.ints={2**52}&{query}") == SAFE[1]
    _, problem = exchange(api, "POST", f"call/Mirror/fail?{query}", [LARGE])
    assert problem["exception"]["args"] == [SAFE]


@pytest.mark.long
def test_every_route_and_command_has_safe_integers_on_request(api: Api, cluster: Cluster) -> None:
    assert cluster.run("upgrade", JOBS, "-b", cluster.bootstrap, folder=CLASSES).returncode == 0
    api.ask("POST", "call/AtomicReference/set?name=ids", [LARGE])
    assert api.ask("GET", "call/AtomicReference/get?name=ids")[:3] == LARGE[:3]
    assert api.ask("GET", "call/AtomicReference/get?ints=big") == "400 bad-request"
    for path, item in api.ask("GET", "openapi.json")["paths"].items():
        if "get" in item and not path.startswith(("/v1/call/", "/v1/events/", "/v1/watch/")):
            concrete = path.removeprefix("/v1/").replace("{class}", "Map")
            assert exchange(api, "HEAD", f"{concrete}?ints=safe")[0].status == 200, path
    api.ask("POST", "call/Mirror/publish?name=ids", [LARGE])
    records = api.ask("GET", "history?class=Mirror&name=ids&ints=safe")["records"]
    assert records[0]["arguments"]["args"] == [SAFE]

    get = "call", "get", "--class", "AtomicReference", "--name", "ids"
    assert json.loads(run(cluster, *get))[:3] == LARGE[:3]
    for words in [
        get,
        (*get, "--json"),
        (*get, "--plain"),
        ("objects", "history", "Mirror", "ids", "--json"),
        ("objects", "events", "Mirror", "ids", "--after", "0", "--limit", "1"),
        ("export", "AtomicReference"),
    ]:
        printed = "".join(run(cluster, *words, "--safe-ints").split())
        assert json.dumps(SAFE[:4], separators=",:")[:-1] in printed, words


def test_plain_result_fits_its_schema(api: Api) -> None:
    read = api.ask("GET", "openapi.json")["paths"]["/v1/call/Mirror/count"]["get"]
    _, reply = exchange(api, "GET", "call/Mirror/count?words=$x&plain=true")
    assert reply == {"result": {"$x": 2**64}}
    jsonschema.validate(reply, read["responses"]["200"]["content"]["application/json"]["schema"])


@pytest.mark.long
def test_gateway_does_not_follow_a_new_cluster() -> None:
    with Cluster() as old, Cluster() as new:
        old.start("concoord.object.counter.Counter")
        with gateway(f"{new.host}:14000,{old.bootstrap}") as api:
            assert api.ask("POST", "call/Counter/increment_and_get") == 1
            old.kill(0)
            new.start("concoord.object.counter.Counter", 1, "-p", "14000")
            other = Api(api.url, token("other", "--call", "*"))
            response, problem = exchange(other, "GET", "call/Counter/get")
            assert (response.status, "restart the gateway" in str(problem)) == (503, True)


@pytest.mark.long
def test_gateway_follows_a_restored_cluster_once_the_old_one_is_gone(tmp_path: Path) -> None:
    add = "POST", "call/Counter/increment_and_get"
    with Cluster() as old, Cluster() as new:
        old.start("concoord.object.counter.Counter")
        with gateway(f"{new.host}:14000,{old.bootstrap}") as api:
            assert api.ask(*add) == 1
            run(old, "snapshot", "save", str(tmp_path / "backup"))
            assert api.ask(*add) == 2
            session = api.session()
            new.restore(tmp_path / "backup", None, tmp_path, "-p", "14000")
            other = Api(api.url, token("other", "--call", "*"))
            assert other.ask("GET", "call/Counter/get") in (2, "503 unavailable")

            old.kill(0)
            until(lambda: api.ask("GET", "call/Counter/get") == 1)
            assert (api.ask(*add), other.ask(*add)) == (2, 3)
            assert api.ask("PUT", f"sessions/{session}") == "410 session-ended"

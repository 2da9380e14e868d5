"""Searches from a URL or a command line, whose texts become the types of the keys."""

import datetime as dt
import json
import uuid
from decimal import Decimal
from urllib.parse import quote

import pytest
from forum import Role, Topic
from support.cluster import Cluster
from support.dev import Api

import concoord

NOON = dt.datetime(2030, 1, 2, 12, tzinfo=dt.UTC)


@pytest.fixture(scope="module")
def forum():
    with Cluster() as cluster:
        cluster.start("forum.Topic")
        yield cluster


@pytest.fixture(scope="module")
def api(forum):
    api = Api(f"http://{forum.gateway()}", token(forum, "--admin", "*"))
    for name, age in {"ann": 30, "bob": 20, "cy": 30}.items():
        user = {"email": f"{name}@x", "age": age}
        assert ask(api, f"call/User/__concoordcreate__?name={name}", user) == (
            200,
            {"result": True},
        )
    return api


def token(cluster, *rights):
    return cluster.ask("key", "client", "web", *rights).strip()


def ask(api, path, body=None):
    connection = api.send("GET" if body is None else "POST", path, body)
    with connection.getresponse() as response:
        answer = response.status, json.load(response)
    connection.close()
    return answer


@pytest.mark.parametrize(
    ("value", "text", "wrong"),
    [
        ("007", "007", "x" * 5000),
        (7, "7", "seven"),
        (0.1, "0.1", "nan"),
        (Decimal("0.10"), "0.1", ""),
        (True, "true", "yes"),
        (b"\xff", "ff", "z"),
        (Role.ADMIN, "ADMIN", "ROOT"),
        (NOON, "2030-01-02T13:00 01:00", "2030-01-02T12:00"),
        (NOON.replace(tzinfo=None), "2030-01-02 12:00", "2030-01-02T12:00Z"),
        (NOON.date(), "2030-01-02", "today"),
        (dt.timedelta(minutes=2), "2m", "long"),
        (uuid.UUID(int=5), str(uuid.UUID(int=5)), "5"),
        (("a", 0.1), '["a", 0.1]', "a"),
    ],
    ids=lambda it: type(it).__name__,
)
def test_text_becomes_the_type_of_the_key_or_an_error(forum, api, value, text, wrong):
    with concoord.proxy_for(Topic)(forum.bootstrap) as topic:
        topic.set(value)
    for parameter, count in {"value": 1, "start": 1, "stop": 0}.items():
        path = f"count/Topic/by_value?{parameter}="
        assert ask(api, path + quote(text)) == (200, {"count": count})
        status, problem = ask(api, path + quote(wrong))
        assert (status, "value must be" in problem["detail"]) == (422, True)


def test_pages_continue_at_their_cursor(api):
    path = "find/User/by_role?value=GUEST&start=25&limit=1&reverse&call=summary&plain"
    _, page = ask(api, path)
    assert page["rows"] == [
        {"name": "cy", "key": [1, 30], "result": ["cy@x", 0], "cursor": page["next"]}
    ]
    _, page = ask(api, f"{path}&after={page['next']}")
    assert (page["rows"][0]["name"], page["next"]) == ("ann", None)
    assert "it has by_email, by_role" in ask(api, "find/User/by_mail")[1]["detail"]
    assert "only hosted classes" in ask(api, "find/Lock/by_mail")[1]["detail"]
    paths = ask(api, "openapi.json")[1]["paths"]
    assert {"/v1/find/User/by_role", "/v1/call/User/__concoordcreate__"} <= paths.keys()


def test_search_and_events_need_the_whole_class(forum, api):
    def reader(pattern):
        return Api(api.url, token(forum, "--read", pattern))

    assert ask(reader("User/*"), "count/User/by_email") == (200, {"count": 3})
    for pattern in "User/a*", "User/*._*", "User/", "Topic/*":
        for path in "find/User/by_email", "events/User?all=true":
            assert ask(reader(pattern), path)[0] == 403


def test_events_of_a_class_have_their_names(forum, api):
    ask(api, "call/Topic/post?name=news", ["hello"])
    connection = api.send("GET", "events/Topic?all=true&after=0")
    assert b'data: {"name":"news","value":"hello"}\n' in connection.getresponse()
    connection.close()
    line = forum.ask("objects", "events", "Topic", "--all", "--after=0", "--limit=1")
    assert line.split()[1:] == ['"news"', '"hello"']


@pytest.mark.usefixtures("api")
def test_command_finds_and_counts(forum):
    def find(*words):
        return forum.ask("objects", "find", *words)

    assert find("User.by_email", "bob@x", "--call=summary").split() == [
        "NAME",
        "KEY",
        "RESULT",
        "bob",
        '"bob@x"',
        '["bob@x",0]',
    ]
    assert find("forum.User.by_role", "GUEST", "--start", "-5", "--count") == "3\n"
    (first,) = json.loads(find("User.by_email", "--limit=1", "--json"))
    rest = json.loads(find("User.by_email", "--after", first["cursor"], "--json"))
    assert [it["name"] for it in rest] == ["bob", "cy"]

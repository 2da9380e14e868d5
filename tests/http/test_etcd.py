"""etcd's API over JSON, and its keys as the rest of ConCoord sees them."""

from __future__ import annotations

import base64
import contextlib
import functools
import http.client
import itertools
import json
import re
import ssl
import subprocess

import httpx
import pytest
from playwright.sync_api import expect
from support.browser import console, object_address, panel
from support.cluster import Cluster
from support.dev import CONCOORD, Dev
from support.needs import require
from support.pages import blocks
from support.servers import reserved_port
from support.waiting import until

from concoord.exception import CompactedError, KeyspaceError
from concoord.object import Keyspace as LocalKeyspace
from concoord.proxy import Keyspace

COUNTER = "concoord.object.counter.Counter"
KEYSPACE = "concoord.object.keyspace.Keyspace"


def encoded(text):
    return base64.b64encode(text.encode()).decode()


def ask(url, path, verify=False, **fields):
    for name in fields.keys() & {"key", "value", "range_end"}:
        fields[name] = encoded(fields[name])
    return httpx.post(f"{url}/v3/{path}", json=fields, verify=verify, timeout=30).json()


def run(*words):
    return subprocess.check_output([*CONCOORD, *words], text=True)


@contextlib.contextmanager
def replica(*options, scheme="http"):
    with Cluster() as cluster, reserved_port() as port:
        cluster.start(COUNTER, 1, "--etcd", f"127.0.0.1:{port}", *options)
        yield cluster, f"{scheme}://127.0.0.1:{port}"


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    with Dev(tmp_path_factory.mktemp("dev"), "--etcd=0") as dev:
        dev.urls = re.search(r"etcd: +(\S+)", dev.output)[1].split(",")
        yield dev


@pytest.mark.long
def test_each_replica_of_dev_is_healthy_and_lists_all_urls(dev):
    def listed(url):
        members = ask(url, "cluster/member/list")["members"]
        return sorted(url for member in members for url in member.get("clientURLs", []))

    for url in dev.urls:
        until(lambda url=url: listed(url) == sorted(dev.urls))
        assert httpx.get(f"{url}/health").json() == {"health": "true", "reason": ""}
        assert httpx.get(f"{url}/version").json()["etcdcluster"] == "3.5.0"
        for check in "linearizable_read", "serializable_read", "data_corruption":
            assert httpx.get(f"{url}/readyz/{check}").is_success
        assert httpx.get(f"{url}/livez/serializable_read").is_success


def test_watch_over_json_gets_what_python_puts(dev):
    request = {"create_request": {"key": encoded("color")}}
    with (
        contextlib.closing(Keyspace(dev.bootstrap, name="etcd")) as keys,
        httpx.stream("POST", f"{dev.urls[1]}/v3/watch", json=request) as response,
    ):
        lines = map(json.loads, response.iter_lines())
        assert next(lines)["result"]["created"]
        revision = keys.put("color", "blue")["revision"]
        [event] = next(lines)["result"]["events"]
        assert (event["kv"]["value"], event["kv"]["mod_revision"]) == ("Ymx1ZQ==", str(revision))
        ask(dev.urls[2], "kv/put", key="color", value="red")
        assert (keys.get("color"), keys.get("color", revision)) == (b"red", b"blue")


@pytest.mark.pages
def test_example_of_the_guide_runs(dev):
    example, _ = blocks("docs/guide/etcd.md", "python")
    names = {}
    exec(example.replace("127.0.0.1:14000", dev.bootstrap), names)
    with contextlib.closing(names["db"]):
        assert names["keys"].get("/config/mode") == b"safe"


@pytest.mark.long
def test_export_history_console_and_backup_have_the_keys(dev, tmp_path):
    lease = ask(dev.urls[0], "lease/grant", TTL=600)["ID"]
    for key, value in [("/shown", "old"), ("/shown", "new"), ("/gone", "x")]:
        ask(dev.urls[0], "kv/put", key=key, value=value, lease=lease)
    ask(dev.urls[0], "kv/deleterange", key="/gone")
    cluster = "-b", dev.bootstrap, "--key", dev.key_file

    lines = map(json.loads, run("export", "Keyspace", *cluster).splitlines())
    items = {line["key"]: line for line in lines if line["type"] == "item"}
    assert (items["/shown"]["value"]["value"], items["/shown"]["value"]["version"]) == ("new", 2)
    assert "expires" in items["/shown"]
    assert "/gone" not in items

    history = run("objects", "history", "Keyspace", "etcd", *cluster)
    assert "etcd anonymous" in history
    assert "/gone" not in history

    with console(dev.url) as page:
        page.goto(f"/#token={dev.token}")
        page.goto(object_address(KEYSPACE, "etcd"))
        expect(panel(page, "State")).to_contain_text("/shown")

    before = ask(dev.urls[0], "kv/range", key="/shown")["kvs"]
    run("snapshot", "save", str(tmp_path / "backup"), *cluster)
    with Cluster() as restored, reserved_port() as port:
        etcd = "--etcd", f"127.0.0.1:{port}", "--etcd-anonymous"
        restored.restore(tmp_path / "backup", None, tmp_path, "--trust", *etcd)
        assert ask(f"http://127.0.0.1:{port}", "kv/range", key="/shown")["kvs"] == before
        assert int(ask(f"http://127.0.0.1:{port}", "lease/timetolive", ID=lease)["TTL"]) > 500


@pytest.mark.long
def test_bad_requests_get_the_cause(dev):
    def refusal(body, **options):
        response = httpx.post(f"{dev.urls[0]}/v3/kv/put", content=body, **options)
        return response.status_code, response.json()["message"]

    assert refusal('{"key": "not base64!"}') == (400, "the field key must be a string in Base64")
    assert refusal("") == (400, "etcdserver: key is not provided")
    assert refusal('{"key": ')[0] == 400
    large = json.dumps({"key": "YQ==", "value": encoded("x" * 1_600_000)})
    assert refusal(large) == (400, "etcdserver: request is too large")
    assert refusal('{"key": "YQ=="}', headers={"Origin": "https://example.com"})[0] == 403


@pytest.mark.long_after(1)
@pytest.mark.parametrize("connection", ["keep-alive", "close"])
@pytest.mark.parametrize(("path", "cause"), [("put", "request is too large"), ("set", "no such")])
def test_client_that_sends_all_before_it_reads_gets_the_cause(dev, path, cause, connection):
    body = json.dumps({"key": "YQ==", "value": "A" * (50 << 20)})
    address = dev.urls[0].removeprefix("http://")
    with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as client:
        client.request("POST", f"/v3/kv/{path}", body, {"Connection": connection})
        assert cause in json.load(client.getresponse())["message"]


@pytest.mark.long
def test_full_cluster_raises_the_alarm_and_still_deletes():
    with replica("--etcd-anonymous", "--quota", "1MiB") as (cluster, url):
        keys = map(str, itertools.count())
        put = functools.partial(ask, url, "kv/put", value="x" * 500_000)
        refused = until(lambda: put(key=next(keys)).get("error"))
        assert refused == "etcdserver: mvcc: database space exceeded"
        assert ask(url, "maintenance/alarm")["alarms"][0]["alarm"] == "NOSPACE"
        assert httpx.get(f"{url}/health").status_code == 503
        for query in "exclude=NOSPACE", "serializable=true&exclude=NOSPACE":
            assert httpx.get(f"{url}/health?{query}").status_code == 200
        deletion = {"request_delete_range": {"key": "AA==", "range_end": "AA=="}}
        assert ask(url, "kv/txn", success=[deletion])["succeeded"]
        # The old versions exceed a quarter of the quota, so they go without a compaction.
        until(lambda: "alarms" not in ask(url, "maintenance/alarm"))
        assert "error" not in ask(url, "kv/put", key="a")
        run("quota", "--quota", "40MiB", "-b", cluster.bootstrap)
        with contextlib.closing(Keyspace(cluster.bootstrap, name="etcd")) as keyspace:
            until(lambda: keyspace.info()["history_limit"] == 10 * 2**20)
            # A front end with older facts can't overwrite the choice of an operator.
            keyspace.limit_history(2**30)
            keyspace.fit_history(1)
            assert keyspace.info()["history_limit"] == 2**30
            keyspace.limit_history(None)
            until(lambda: keyspace.info()["history_limit"] == 10 * 2**20)


def test_member_list_has_the_advertised_url():
    with replica("--etcd-anonymous", "--etcd-advertise", "http://db1.example.com:2379") as (_, url):
        until(lambda: httpx.get(f"{url}/health").is_success)
        [member] = ask(url, "cluster/member/list")["members"]
        assert member["clientURLs"] == ["http://db1.example.com:2379"]


def test_certificate_has_the_rights_of_its_common_name(tmp_path):
    require("openssl")

    def certificate(name, *options):
        files = str(tmp_path / f"{name}.crt"), str(tmp_path / f"{name}.key")
        command = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        named = "-subj", f"/O=web/CN={name}", "-out", files[0], "-keyout", files[1]
        subprocess.run([*command.split(), *named, *options], check=True, capture_output=True)
        return files

    ca, ca_key = certificate("ca", "-addext", "keyUsage=keyCertSign")
    leaf = "-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1"
    signed = "-CA", ca, "-CAkey", ca_key, *leaf

    def client(*files):
        context = ssl.create_default_context(cafile=ca)
        if files:
            context.load_cert_chain(*files)
        return context

    own, key = certificate("replica", *signed)
    tls = "--etcd-cert-file", own, "--etcd-key-file", key, "--etcd-trusted-ca-file", ca
    rights = "--etcd-write", "web=/web/", "--etcd-read", "*=/public/"
    with replica(*tls, *rights, scheme="https") as (_, url):
        web, other = client(*certificate("web", *signed)), client(*certificate("other", *signed))
        assert "error" not in ask(url, "kv/put", web, key="/web/a")
        assert "error" not in ask(url, "kv/range", other, key="/public/a")
        for context, path in (web, "/public/a"), (other, "/web/a"):
            assert ask(url, "kv/put", context, key=path)["error"].endswith("permission denied")
        assert ask(url, "kv/range", client(), key="/public/a")["error"].endswith("name is empty")
        with pytest.raises(httpx.TransportError):
            ask(url, "kv/put", client(*certificate("web", *leaf)), key="/web/a")


def test_local_object_raises_the_errors_of_the_package():
    keys = LocalKeyspace()
    first = keys.put("a", "1")["revision"]
    keys.compact(keys.put("a", "2")["revision"])
    with pytest.raises(CompactedError):
        keys.get("a", first)
    with pytest.raises(KeyspaceError, match="lease not found"):
        keys.put("a", lease=7)
    assert (keys.get("a"), len(keys)) == (b"2", 1)


@pytest.mark.long
def test_short_name_in_a_token_opens_the_keys_only_if_it_means_the_built_in_class(tmp_path):
    def put(client_name):
        words = "key", "client", client_name, "--call", "Keyspace/*", "-b", cluster.bootstrap
        headers = {"Authorization": run(*words).strip()}
        return httpx.post(f"{url}/v3/kv/put", json={"key": "YQ=="}, headers=headers, timeout=30)

    with replica() as (cluster, url):
        until(lambda: put("before").is_success)
        (tmp_path / "music.py").write_text("class Keyspace: ...")
        cluster.ask("upgrade", "music.Keyspace", folder=tmp_path)
        assert put("after").json()["error"].endswith("permission denied")

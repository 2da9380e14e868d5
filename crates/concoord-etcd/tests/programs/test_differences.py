"""What ConCoord does in each of the `DIFFERENCES` that a comparison can't check."""

import base64
import contextlib
import json

import pytest
from clients import ALL_KEYS, Grpc, Json, revision_of
from watches import Watches

KEYS = [b"%02d" % i for i in range(40)]


@pytest.fixture
def client(cluster):
    with contextlib.closing(Grpc(cluster.addresses[1])) as client:
        for i, key in enumerate(KEYS):
            client.ok("Put", key=key, value=b"%d" % (i < 20))
        yield client


def test_ids_name_one_cluster_and_each_member(cluster):
    headers = []
    for address, url in zip(cluster.addresses, cluster.urls, strict=True):
        with contextlib.closing(Grpc(address)) as client:
            answer = client.ok("MemberList")
        urls = {member["ID"]: member.get("clientURLs") for member in answer["members"]}
        assert urls[answer["header"]["member_id"]] == [url]
        headers.append(answer["header"])
    assert len({header["cluster_id"] for header in headers}) == 1
    assert {header["member_id"] for header in headers} == urls.keys()


def test_sort_with_limit_covers_all_keys_and_ties_stay_in_key_order(client):
    def keys(**options):
        answer = client.ok("Range", **ALL_KEYS, sort_target="VALUE", **options)
        return [base64.b64decode(kv["key"]) for kv in answer["kvs"]]

    assert keys(limit=3) == KEYS[20:23]
    assert keys(sort_order="ASCEND") == KEYS[20:] + KEYS[:20]
    assert keys(sort_order="DESCEND") == KEYS


@pytest.mark.parametrize("option", ["ignore_value", "ignore_lease"])
def test_put_that_needs_a_deleted_key_is_applied_as_a_whole_or_not_at_all(client, option):
    put = {"key": KEYS[0], option: True}
    answer = client.call(
        "Txn", {"success": [{"request_delete_range": ALL_KEYS}, {"request_put": put}]}
    )
    assert client.ok("Range", **ALL_KEYS)["count"] == ("40" if "code" in answer else "1")


def test_key_that_is_deleted_and_put_in_one_revision_survives_its_compaction(client):
    operations = [{"request_delete_range": ALL_KEYS}, {"request_put": {"key": KEYS[0]}}]
    client.ok("Compact", revision=revision_of(client.ok("Txn", success=operations)))
    [kv] = client.ok("Range", **ALL_KEYS)["kvs"]
    assert (kv["version"], kv["create_revision"]) == ("1", "42")


def test_progress_comes_after_old_events_and_then_by_itself(client):
    watches = Watches(client)
    with contextlib.closing(watches.stream):
        watches.create(ALL_KEYS | {"start_revision": 1, "progress_notify": True})
        assert len(watches.catch_up(41, repeat=False)[0]) == 40
        notification = watches.receive(patience_s=15)
        assert notification.keys() == {"header"}
        assert revision_of(notification) == 41


def test_watch_from_a_future_revision_gets_no_earlier_progress(client):
    watches = Watches(client)
    with contextlib.closing(watches.stream):
        watches.create(ALL_KEYS | {"start_revision": 44})
        watches.stream.send(progress_request={})
        for _ in range(3):
            client.ok("Put", key=b"a")
        assert len(watches.receive()["events"]) == 1
        assert revision_of(watches.receive()) == 44


def test_event_at_the_compacted_revision_has_its_previous_value_at_first(client):
    client.ok("Put", key=KEYS[0], value=b"new")
    client.ok("Compact", revision=42)
    watches = Watches(client)
    with contextlib.closing(watches.stream):
        watches.create(ALL_KEYS | {"start_revision": 42, "prev_kv": True})
        [event] = watches.receive()["events"]
        assert event["prev_kv"]["mod_revision"] == "2"


def test_candidate_that_asks_again_keeps_its_place_and_writes_its_key(client):
    client.ok("LeaseGrant", ID=1, TTL=1000)
    for _ in range(2):
        client.ok("Lock", name=b"name", lease=1)
    [kv] = client.ok("Range", key=b"name/1")["kvs"]
    assert (kv["create_revision"], kv["version"]) == ("42", "2")


def test_unknown_enums_and_invalid_json_streams_are_refused(cluster, client):
    assert client.call("Txn", {"compare": [{"key": b"a", "result": 9}]})["code"] == 3
    for path, body in [
        ("/v3/kv/range", b'{"key": "YQ==", "sort_order": "SIDEWAYS"}'),
        ("/v3/watch", b'{"create_request": 1}'),
    ]:
        with Json(cluster.addresses[0]).send(path, body) as answer:
            assert answer.status == 400
            assert "error" in json.load(answer)

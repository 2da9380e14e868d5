"""Requests that random choice doesn't reach: large ones, invalid ones, and those with time."""

import json
import random

import pytest
from clients import ALL_KEYS, Grpc, Json, revision_of
from comparison import Pair
from servers import wait_for
from watches import WatchPair

MIB = 2**20


def test_answers_above_4_mib_are_those_of_etcd(etcd, cluster):
    def fill():
        for i in range(12):
            pair.call("Put", key=b"large/%d" % i, value=values.randbytes(MIB - i), lease=1)

    values = random.Random(0)
    with Pair(etcd, cluster, replica=1) as pair:
        pair.call("LeaseGrant", ID=1, TTL=1000)
        fill()
        full = pair.revision
        assert pair.call("Range", **ALL_KEYS)["count"] == "12"
        pair.call("Range", **ALL_KEYS, limit=7)
        pair.call("Range", **ALL_KEYS, sort_target="VALUE", sort_order="DESCEND", limit=9)
        read = {"request_range": ALL_KEYS}
        pair.call("Txn", success=[read, {"request_txn": {"success": [read]}}])
        pair.call("Txn", success=[read, {"request_put": {"key": b"large/3"}}, read])

        watches = WatchPair(pair)
        watches.create(key=b"large/", range_end=b"large0", prev_kv=True)
        watches.create(key=b"large/", range_end=b"large0", prev_kv=True, fragment=True)
        assert pair.call("DeleteRange", **ALL_KEYS, prev_kv=True)["deleted"] == "12"
        assert watches.compare() == 24
        assert watches.ours.fragments > 1
        pair.call("Range", **ALL_KEYS, revision=full)

        for watch in [0, 1]:
            watches.cancel(watch)
        fill()
        pair.call("Txn", success=[read, {"request_delete_range": ALL_KEYS | {"prev_kv": True}}])
        watches.create(**ALL_KEYS, start_revision=1, prev_kv=True)
        assert watches.compare() > 48


def test_many_small_keys_answer_like_etcd(etcd, cluster):
    with Pair(etcd, cluster, replica=2) as pair:
        pair.call("LeaseGrant", ID=1, TTL=1000)
        for batch in range(100):
            keys = [b"many/%d/%d" % (i, batch) for i in range(128)]
            puts = [{"key": key, "value": key * 30, "lease": 1} for key in keys]
            pair.call("Txn", success=[{"request_put": put} for put in puts])
        pair.call("Range", **ALL_KEYS, limit=10_000)
        pair.call("Range", **ALL_KEYS, limit=500, revision=50, keys_only=True)
        pair.call("Range", **ALL_KEYS, count_only=True)
        pair.call("LeaseTimeToLive", ID=1, keys=True)
        watches = WatchPair(pair)
        watches.create(key=b"many/", range_end=b"many0", prev_kv=True)
        pair.call("LeaseRevoke", ID=1)
        assert watches.compare() == 12_800


def test_key_that_changes_twice_in_a_revision_is_like_in_etcd(etcd, cluster):
    put = {"request_put": {"key": b"a", "value": b"1", "prev_kv": True}}
    delete = {"request_delete_range": ALL_KEYS | {"prev_kv": True}}
    read = {"request_range": ALL_KEYS}
    with Pair(etcd, cluster) as pair:
        watches = WatchPair(pair)
        watches.create(**ALL_KEYS, prev_kv=True)
        for operations in [[put], [delete, put], [put, delete], [put, delete], [delete, put]]:
            pair.call("Txn", success=[*operations, read])
        for revision in range(1, pair.revision + 1):
            pair.call("Range", **ALL_KEYS, revision=revision)
        watches.create(**ALL_KEYS, prev_kv=True, start_revision=1)
        assert watches.compare() == 2 * 9


@pytest.mark.parametrize("client", [Grpc, Json], ids=["grpc", "json"])
def test_limits_have_the_errors_of_etcd(etcd, cluster, client):
    read = {"request_range": {"key": b"a"}}
    with Pair(etcd, cluster, client=client) as pair:
        for count in [128, 129]:
            pair.call("Txn", success=[read] * count)
            pair.call("Txn", failure=[read] * count)
            pair.call("Txn", compare=[{"key": b"a"}] * count)
            pair.call("Txn", success=[{"request_txn": {"success": [read] * (count - 1)}}])
        pair.call("Txn")
        pair.call("Txn", success=[{}])
        for size in [3 * MIB // 2 - 100, 3 * MIB // 2 + 100]:
            pair.call("Put", key=b"a", value=bytes(size))
            pair.call("Txn", success=[{"request_put": {"key": b"a", "value": bytes(size)}}])
        pair.call("Put", key=b"k" * 100_000)
        pair.call("Range", key=b"k", range_end=b"l", limit=2**63 - 1)
        pair.call("Range", key=b"a", revision=2**63 - 1)
        pair.call("Put", key=b"a", lease=1, ignore_lease=True)
        future = {"request_range": {"key": b"a", "revision": 1000}}
        pair.call("Txn", success=[future, {"request_put": {"key": b"b", "lease": 404}}])
        for lease, ttl in enumerate([9_000_000_000, 9_000_000_001, 2, 1, 0, -1], 1):
            pair.call("LeaseGrant", ID=lease, TTL=ttl)
        for name in ["LeaseRevoke", "LeaseTimeToLive", "LeaseKeepAlive"]:
            pair.call(name, ID=0)
        assert pair.errors >= {
            "etcdserver: lease is provided",
            "etcdserver: request is too large",
            "etcdserver: too large lease TTL",
            "etcdserver: too many operations in txn request",
        }


def test_other_invalid_requests_have_the_status_codes_of_etcd(etcd, cluster):
    with Pair(etcd, cluster) as pair:
        for name, request in [
            ("Put", {"key": b"a", "value": bytes(3 * MIB)}),
            ("Put", b"\x0a\x05a"),
            ("Range", b"\xff\xff\xff"),
            ("Range", b"\x08\x01"),
            ("Range", b"\x0a\x01a\xf8\x07\x01"),
            ("Lock", {"name": b"a", "lease": 404}),
            ("Unlock", {}),
            ("Campaign", {"name": b"a", "lease": 404}),
            ("Proclaim", {}),
            ("Resign", {}),
            ("Leader", {}),
            ("Authenticate", {"name": "nobody", "password": "wrong"}),
        ]:
            codes = (client.call(name, request).get("code") for client in pair.clients)
            pair.compare((name, request), *codes)
        for path in ["/etcdserverpb.KV/RangeStream", "/no.Service/Method"]:
            calls = (client.channel.unary_unary(path).future(b"") for client in pair.clients)
            pair.compare(path, *(call.code() for call in calls))


def test_json_accepts_and_refuses_the_spellings_that_etcd_does(etcd, cluster):
    with Pair(etcd, cluster, client=Json) as pair:
        pair.call("Put", key=b"a", value=b"1")
        pair.call("Put", key=b"\xfb\xff", value=b"2")
        everything = '"key": "AA==", "range_end": "AA=="'
        for path, body in [
            ("/v3/kv/range", '{"key": "AA==", "rangeEnd": "AA==", "keysOnly": true}'),
            ("/v3/kv/range", f'{{{everything}, "limit": 1, "sort_order": 2}}'),
            ("/v3/kv/range", f'{{{everything}, "limit": "1", "sort_order": "DESCEND"}}'),
            ("/v3/kv/range", f'{{{everything}, "limit": null, "unknown": [1]}}'),
            ("/v3/kv/range", f'{{{everything}, "limit": "many"}}'),
            ("/v3/kv/range", f'{{{everything}, "limit": 1.5}}'),
            ("/v3/kv/range", f'{{{everything}, "keys_only": "yes"}}'),
            ("/v3/kv/range", '{"key": "+/8="}'),
            ("/v3/kv/range", '{"key": "not base64!"}'),
            ("/v3/kv/range", '{"key": 1}'),
            ("/v3/kv/range", '{"key": '),
            ("/v3/kv/range", "[]"),
            ("/v3/kv/range", ""),
            ("/v3/kv/range", None),
            ("/v3beta/kv/range", '{"key": "YQ=="}'),
            ("/v3/kv/txn", '{"success": [{"requestRange": {"key": "YQ=="}}]}'),
            ("/v3/kv/lease/timetolive", '{"ID": 1}'),
            ("/v3/kv/lease/revoke", '{"ID": 1}'),
            ("/v3/kv/lease/leases", ""),
            ("/v3/kv/nothing", "{}"),
            ("/nothing", None),
        ]:
            answers = []
            for client in pair.clients:
                with client.send(path, body if body is None else body.encode()) as answer:
                    answers.append([answer.status, answer.status == 200 and json.load(answer)])
            pair.compare((path, body), *answers)


def test_lease_expires_with_the_events_of_etcd(etcd, cluster):
    with Pair(etcd, cluster) as pair:
        watches = WatchPair(pair)
        watches.create(**ALL_KEYS, prev_kv=True)
        pair.call("LeaseGrant", ID=1, TTL=3)
        for key in [b"z", b"x", b"y"]:
            pair.call("Put", key=key, lease=1)
        for client in pair.clients:
            wait_for("expiry", lambda c=client: revision_of(c.ok("Range", key=b"x")) == 5)
        pair.call("LeaseTimeToLive", ID=1)
        pair.call("LeaseKeepAlive", ID=1)
        assert watches.compare() == 7
        for client in pair.clients:
            assert len({int(client.ok("LeaseGrant", TTL=60)["ID"]) for _ in range(5)} - {0}) == 5

"""Seeded random requests get the same answers from ConCoord and from etcd."""

import json

import pytest
from clients import ALL_KEYS, Grpc, Json
from comparison import SEEDS, Pair
from random_requests import Requests
from watches import WatchPair

ERRORS = {
    "etcdserver: duplicate key given in txn request",
    "etcdserver: key is not provided",
    "etcdserver: key not found",
    "etcdserver: lease already exists",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: mvcc: required revision is a future revision",
    "etcdserver: requested lease not found",
    "etcdserver: value is provided",
}


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("client", "count"), [(Grpc, 3000), (Json, 1000)], ids=["grpc", "json"])
def test_keys_and_leases_answer_like_etcd(etcd, cluster, client, count, seed):
    with Pair(etcd, cluster, seed, client) as pair:
        requests = Requests(f"{client.__name__} {seed}", pair)
        for _ in range(count):
            name, request = requests.any()
            pair.call(name, **request)
        pair.call("Range", **ALL_KEYS)
        assert pair.revision > count / 5
        # The fewer requests over JSON may miss a rare error.
        assert len(ERRORS - pair.errors) <= (0 if client is Grpc else 2)


@pytest.mark.parametrize("seed", SEEDS)
def test_watches_get_the_events_of_etcd(etcd, cluster, seed):
    with Pair(etcd, cluster, seed) as pair:
        requests = Requests(f"watches {seed}", pair)
        streams = [WatchPair(pair) for _ in range(2)]
        events = 0
        for _ in range(40):
            for _ in range(requests.randrange(40)):
                name, request = requests.any()
                if requests.chance(0.15):
                    requests.choice(streams).create(**watch(requests))
                elif name != "Compact":
                    pair.call(name, **request)
            for stream in streams:
                events += stream.compare()
            # While events are under way, the effect of these would depend on timing.
            for stream in streams:
                for each in list(stream.etcd.requests):
                    if requests.chance(0.2):
                        stream.cancel(each)
            if requests.chance(0.3):
                pair.call("Compact", **requests.compact())
        assert events > 300


def test_json_streams_the_events_of_etcd(etcd, cluster):
    with Pair(etcd, cluster, client=Json) as pair:
        requests = Requests("json watch", pair)
        for _ in range(3):
            start = {"start_revision": pair.revision, "prev_kv": True}
            create = {"create_request": ALL_KEYS | start}
            streams = [pair.enter_context(each.open("Watch", create)) for each in pair.clients]
            pair.compare(create, *(json.loads(stream.readline()) for stream in streams))
            for name, request in (requests.any() for _ in range(100)):
                if name != "Compact":
                    pair.call(name, **request)
            pair.call("Put", key=b"last")
            pair.compare(create, *(events_until(pair.revision, stream) for stream in streams))
        pair.call("Compact", revision=pair.revision)
        streams = [pair.enter_context(each.open("Watch", create)) for each in pair.clients]
        for _ in ["created", "compacted"]:
            pair.compare(create, *(json.loads(stream.readline()) for stream in streams))


def watch(requests):
    future = requests.pair.revision + requests.randint(1, 20)
    start = max(requests.revision(), 0) if requests.chance(0.7) else future
    return requests.keys() | requests.some(
        start_revision=(0.6, start),
        filters=(0.3, requests.choice([["NOPUT"], ["NODELETE"], ["NODELETE", "NOPUT"]])),
        prev_kv=(0.5, True),
        fragment=(0.2, True),
        progress_notify=(0.2, True),
        watch_id=(0.3, requests.randint(1, 40)),
    )


def events_until(revision, stream):
    events = []
    while not events or int(events[-1]["kv"]["mod_revision"]) < revision:
        events += json.loads(stream.readline())["result"]["events"]
    return events

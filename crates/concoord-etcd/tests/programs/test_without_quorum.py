"""What clients see while two of three replicas are dead, and afterwards."""

import contextlib
import time

import grpc
from clients import Grpc, outcome
from servers import wait_for


def test_local_reads_go_on_watchers_are_sent_away_and_leases_stand_still(cluster):
    survivor = (cluster.leader() + 1) % 3
    others = [i for i in range(3) if i != survivor]
    with contextlib.closing(Grpc(cluster.addresses[survivor])) as client:
        client.ok("LeaseGrant", ID=1, TTL=100)
        client.ok("Put", key=b"a", lease=1)
        watch = client.stub(client.channel.unary_stream, "Watch")(
            {"create_request": {"key": b"a"}}, metadata=[("hasleader", "true")], timeout=60
        )
        assert next(watch)["created"]
        before = wait_for("the lease to age", lambda: (left := ttl(client)) < 98 and left)
        start = time.monotonic()
        for i in others:
            cluster.kill(i)

        assert outcome(watch, next)["message"] == "etcdserver: no leader"
        local = {"key": b"a", "serializable": True}
        assert client.ok("Range", **local)["count"] == "1"
        [response] = client.ok("Txn", success=[{"request_range": local}])["responses"]
        assert response["response_range"]["count"] == "1"
        # This one waits for 7 seconds.
        mixed = {"success": [{"request_range": local}, {"request_range": {"key": b"a"}}]}
        assert client.call("Txn", mixed)["code"] == grpc.StatusCode.UNAVAILABLE.value[0]

        for i in others:
            cluster.start_replica(i)
        cluster.wait_until_whole()
        assert 0 <= before - ttl(client) < time.monotonic() - start - 7


def ttl(client):
    return int(client.ok("LeaseTimeToLive", ID=1)["TTL"])

"""The services Lock and Election give the same answers as in etcd."""

import base64
import contextlib
import queue
import random
import signal

import pytest
from clients import Grpc, Json, outcome, revision_of
from comparison import SEEDS, Pair
from servers import wait_for

NAME = b"name"
QUEUE = {"key": NAME + b"/", "range_end": NAME + b"0", "sort_target": "CREATE"}
LEASES = [1, 2, 255, 4096, 2**63 - 1]


class Contenders:
    """Calls that wait on both sides. Each step ends when all that it causes has happened."""

    def __init__(self, pair, method):
        self.pair, self.method = pair, method
        self.waiting = {}
        self.waited = 0

    def queue(self):
        return self.pair.call("Range", **QUEUE).get("kvs", [])

    def enter(self, lease, **fields):
        request = {"name": NAME, "lease": lease, **fields}
        known = [int(kv["lease"]) for kv in self.queue()]
        # Allow for the difference `candidate_again`.
        if lease in known or lease in self.waiting:
            return
        if not known:
            self.pair.call(self.method, **request)
        else:
            calls = [client.begin(self.method, request) for client in self.pair.clients]
            self.await_write()
            self.waiting[lease] = self.pair.revision, calls

    def give_up(self, lease):
        # Allow for the difference `rewritten_candidate`.
        unchanged = (int(kv["lease"]) for kv in self.queue() if kv["version"] == "1")
        if lease in self.waiting and lease in unchanged:
            for call in self.waiting.pop(lease)[1]:
                call.cancel()
            self.await_write()

    def settle(self):
        queue = [int(kv["create_revision"]) for kv in self.queue()]
        for lease, (revision, calls) in list(self.waiting.items()):
            if queue and queue[0] < revision:
                assert revision not in queue or not any(call.done() for call in calls)
                continue
            theirs, ours = map(outcome, calls)
            # Allow for the difference `lost_candidate`.
            if revision not in queue and self.method == "Campaign":
                theirs = {"code": 2, "message": "election: session is expired"}
            self.pair.compare((self.method, lease, "waited"), theirs, ours)
            del self.waiting[lease]
            self.waited += 1

    def await_write(self):
        self.pair.revision += 1
        for client in self.pair.clients:
            wait_for(
                f"revision {self.pair.revision}",
                lambda c=client: revision_of(c.ok("Range", key=NAME)) == self.pair.revision,
                interval_s=0.002,
            )

    def replace_lease(self, lease):
        self.pair.call("LeaseRevoke", ID=lease)
        self.pair.call("LeaseGrant", ID=lease, TTL=1000)


@pytest.fixture
def pair(etcd, cluster, seed):
    with Pair(etcd, cluster, seed) as pair:
        for lease in LEASES:
            pair.call("LeaseGrant", ID=lease, TTL=1000)
        yield pair


@pytest.mark.parametrize("seed", SEEDS)
def test_locks_pass_on_like_those_of_etcd(pair, seed):
    choose, contenders = random.Random(seed), Contenders(pair, "Lock")
    for _ in range(250):
        lease = choose.choice(LEASES)
        match choose.choices(["lock", "unlock", "revoke", "give up"], [5, 4, 1, 1])[0]:
            case "lock":
                contenders.enter(lease)
            case "unlock":
                pair.call("Unlock", key=b"%s/%x" % (NAME, lease))
            case "revoke":
                contenders.replace_lease(lease)
            case "give up":
                contenders.give_up(lease)
        contenders.settle()
    assert contenders.waited > 5


@pytest.mark.parametrize("seed", SEEDS)
def test_elections_have_the_leaders_of_etcd(pair, seed):
    choose, contenders = random.Random(seed), Contenders(pair, "Campaign")
    observers = [pair.enter_context(contextlib.closing(c.stream("Observe"))) for c in pair.clients]
    for observer in observers:
        observer.send(name=NAME)
        observer.requests.put(None)
    observed = None
    for _ in range(250):
        lease, value = choose.choice(LEASES), choose.choice([b"", b"1", b"2"])
        key = b"%s/%x" % (NAME, lease)
        created = {base64.b64decode(kv["key"]): kv["create_revision"] for kv in contenders.queue()}
        revision = int(created.get(key, 1)) + (choose.random() < 0.1)
        leader = {"name": NAME, "key": key, "rev": revision, "lease": lease}
        steps = ["campaign", "proclaim", "resign", "revoke", "give up"]
        match choose.choices(steps, [5, 2, 4, 1, 1])[0]:
            case "campaign":
                contenders.enter(lease, value=value)
            case "proclaim":
                pair.call("Proclaim", leader=leader, value=value)
            case "resign":
                pair.call("Resign", leader=leader)
            case "revoke":
                contenders.replace_lease(lease)
            case "give up":
                contenders.give_up(lease)
        contenders.settle()
        if (now := pair.call("Leader", name=NAME).get("kv")) and now != observed:
            observed = now
            theirs, ours = (observer.receive() for observer in observers)
            assert theirs["kv"] == now
            pair.compare("Observe", theirs, ours)
    assert contenders.waited > 5


@pytest.mark.parametrize("seed", [0])
def test_call_that_has_lost_its_key_leaves_that_of_a_later_call(pair):
    contenders = Contenders(pair, "Lock")
    contenders.enter(1)
    contenders.enter(2)
    pair.call("Unlock", key=NAME + b"/2")
    _, lost = contenders.waiting.pop(2)
    contenders.enter(2)
    pair.call("Unlock", key=NAME + b"/1")
    # The difference `lost_candidate`.
    assert [outcome(call).get("message") for call in lost] == [None, "mutex: session is expired"]
    contenders.settle()
    contenders.enter(1)
    assert [kv["lease"] for kv in contenders.queue()] == ["2", "1"]


def test_observer_gets_a_first_leader_that_resigns_at_once(cluster):
    lagging = (cluster.leader() + 1) % 3
    with (
        contextlib.closing(Grpc(cluster.addresses[lagging])) as far,
        contextlib.closing(Grpc(cluster.addresses[lagging - 1])) as near,
        contextlib.closing(far.stream("Observe")) as observer,
    ):
        observer.send(name=NAME)
        with pytest.raises(queue.Empty):
            observer.receive(patience_s=2)
        cluster.replicas[lagging].send_signal(signal.SIGSTOP)
        key = base64.b64decode(near.ok("Campaign", name=NAME, value=b"1")["leader"]["key"])
        near.ok("DeleteRange", key=key)
        cluster.replicas[lagging].send_signal(signal.SIGCONT)
        assert base64.b64decode(observer.receive()["kv"]["key"]) == key


def test_json_locks_and_elects_like_etcd(etcd, cluster):
    with Pair(etcd, cluster, client=Json) as pair:
        pair.call("LeaseGrant", ID=10, TTL=1000)
        pair.call("Lock", name=NAME, lease=10)
        pair.call("Unlock", key=NAME + b"/a")
        pair.call("Leader", name=NAME)
        pair.call("Campaign", name=NAME, lease=10, value=b"1")
        leader = {"name": NAME, "key": NAME + b"/a", "rev": pair.revision, "lease": 10}
        pair.call("Proclaim", leader=leader, value=b"2")
        pair.call("Leader", name=NAME)
        pair.call("Observe", name=NAME)
        pair.call("Resign", leader=leader)
        pair.call("Proclaim", leader=leader, value=b"3")
        assert pair.errors == {"election: no leader", "election: not leader"}

"""Sends each request to etcd and to ConCoord, and compares the answers."""

import contextlib
import os
import reprlib

from clients import Grpc

SEEDS = range(int(os.environ.get("ETCD_SEEDS", "3")))

# The intended differences that these tests meet. The comparisons name them where they allow for
# them, and `test_differences.py` shows our side. docs/design/access.md has further ones.
DIFFERENCES = {
    "ids": "Headers have other ids of the cluster and the member, and another term.",
    "grouping": "Events are grouped into other responses. Only `fragment` splits a revision.",
    "sort_with_limit": "A sort target with a limit and no sort order sorts all keys. "
    "etcd sorts only the first limit + 1.",
    "negative_revision": "A range at a negative revision reads the present, also in a "
    "transaction. There, etcd may call it compacted.",
    "ties": "Keys that tie in a sort stay in key order. In etcd, only up to 12 keys do.",
    "deleted_key": "A transaction may delete all keys from one on, and then put one of them. etcd "
    "crashes if the put has `ignore_value` or `ignore_lease`, or once its revision is compacted.",
    "prev_kv": "An event at the compacted revision may still have `prev_kv`.",
    "progress_interval": "Progress notifications come every 5 seconds instead of 10 minutes.",
    "progress_request": "A progress request waits for watchers that are behind. etcd drops it.",
    "future_progress": "A watch from a future revision gets no progress until that revision.",
    "candidate_again": "Lock and Campaign with a lease that is a candidate already always write "
    "its key again. etcd writes only a new value.",
    "rewritten_candidate": "A cancelled Campaign leaves its key to the lease if another request "
    "has written it meanwhile. etcd deletes it.",
    "lost_candidate": "Lock and Campaign fail if their key was deleted, once the candidate before "
    "them goes. etcd waits for all earlier candidates. Then its Campaign succeeds, and so does "
    "its Lock if the key exists again.",
    "unknown_enum": "An unknown value of an enum is refused. etcd ignores it.",
    "json_error": "Errors in JSON repeat `message` as `error`. Debian's etcd omits `error`.",
    "json_stream_error": "An error before the first message of a JSON stream has its HTTP status.",
}

brief = reprlib.Repr()
brief.maxlevel, brief.maxdict, brief.maxlist, brief.maxstring, brief.maxother = 12, 20, 14, 200, 60


class Pair(contextlib.ExitStack):
    """Clients of both. At its end, it fails if any answers differed."""

    def __init__(self, etcd, cluster, replica=0, client=Grpc):
        super().__init__()
        self.clients = client(etcd.address), client(cluster.addresses[replica % 3])
        self.etcd, self.ours = self.clients
        self.mismatches = []
        self.revision, self.compacted = 1, 0
        self.errors = set()
        self.callback(self.assert_same)
        for each in self.clients:
            self.callback(each.close)

    def call(self, name, /, **request):
        """Compare the answers to a request, and return that of etcd."""
        theirs = self.etcd.call(name, for_etcd(request))
        ours = self.ours.call(name, request)
        if "error" in ours and "error" not in theirs and "message" in ours:
            # Allow for the difference `json_error`.
            assert ours.pop("error") == ours["message"]
        self.compare((name, request), in_order(name, theirs), in_order(name, ours, theirs))
        if "code" in theirs:
            self.errors.add(theirs["message"])
        elif name == "Compact":
            self.compacted = request["revision"]
        revisions = [int(each.get("header", {}).get("revision", 0)) for each in (theirs, ours)]
        # From here on, all answers would differ.
        assert max(self.revision, revisions[0]) == max(self.revision, revisions[1])
        self.revision = max(self.revision, revisions[0])
        return theirs

    def compare(self, request, theirs, ours):
        if found := first_difference(without_ids(theirs), without_ids(ours)):
            path, theirs, ours = found
            self.mismatches.append(
                f"{brief.repr(request)}\n  at revision {self.revision}, compacted {self.compacted}"
                f", in answer{path}\n  etcd: {brief.repr(theirs)}\n  ours: {brief.repr(ours)}"
            )

    def assert_same(self):
        if self.mismatches:
            shortest = sorted(self.mismatches, key=len)[:8]
            raise AssertionError("\n".join([f"{len(self.mismatches)} answers differ", *shortest]))


def first_difference(a, b, path=""):
    if a == b:
        return None
    if isinstance(a, dict) and isinstance(b, dict) and a.keys() == b.keys():
        parts = a
    elif isinstance(a, list) and isinstance(b, list) and len(a) == len(b):
        parts = range(len(a))
    else:
        return path, a, b
    return next(filter(None, (first_difference(a[i], b[i], f"{path}[{i!r}]") for i in parts)))


def without_ids(answer):
    """Allow for the difference `ids`. They must be present in the same headers."""
    if isinstance(answer, list):
        return [without_ids(each) for each in answer]
    if isinstance(answer, dict):
        ids = ("cluster_id", "member_id", "raft_term")
        return {k: "id" if k in ids else without_ids(v) for k, v in answer.items()}
    return answer


def for_etcd(request):
    """Allow for the differences `negative_revision` and `sort_with_limit`."""
    if isinstance(request, list):
        return [for_etcd(each) for each in request]
    if not isinstance(request, dict):
        return request
    if request.get("request_range", {}).get("revision", 0) < 0:
        request = {"request_range": request["request_range"] | {"revision": 0}}
    if request.get("sort_target") and request.get("limit") and not request.get("sort_order"):
        return {**request, "sort_order": "ASCEND"}
    return {name: for_etcd(value) for name, value in request.items()}


def in_order(name, answer, reference=None):
    """Remove what differs between two runs of etcd: the order of sets, and the passing of time."""
    if name == "LeaseLeases" and "leases" in answer:
        answer["leases"].sort(key=lambda lease: lease["ID"])
    if name == "LeaseTimeToLive" and "grantedTTL" in answer:
        answer.get("keys", []).sort()
        if reference and abs(int(answer.get("TTL", 0)) - int(reference.get("TTL", 0))) <= 5:
            answer["TTL"] = reference["TTL"]
    return answer

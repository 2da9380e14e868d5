"""Streams of watches, reduced to what doesn't depend on timing."""

import collections
import contextlib
import queue
import time

from clients import revision_of
from servers import PATIENCE_S


class Watches:
    """One stream. It checks the order of responses, and collects the events of each watch."""

    def __init__(self, client):
        self.stream = client.stream("Watch")
        self.events = collections.defaultdict(list)
        self.requests = {}
        self.fragments = 0
        self.progress = 0
        # For each watch, the revision up to which it can't get any more events.
        self.complete = {}

    def create(self, request):
        self.stream.send(create_request=request)
        answer = self.control()
        if not answer.get("canceled"):
            self.requests[id_of(answer)], self.complete[id_of(answer)] = request, 0
        return answer

    def cancel(self, watch):
        self.stream.send(cancel_request={"watch_id": watch})
        answer = self.control()
        del self.requests[watch], self.complete[watch]
        return answer

    def control(self):
        """Return the next response that creates or cancels a watch."""
        while True:
            answer = self.receive()
            if answer.get("created") or answer.get("canceled"):
                return answer

    def catch_up(self, revision, *, repeat):
        """Return the new events up to `revision`. For the difference `progress_request`, only
        etcd is asked again."""
        deadline = time.monotonic() + PATIENCE_S
        self.stream.send(progress_request={})
        while self.progress < revision:
            assert time.monotonic() < deadline, "no answer to a progress request"
            try:
                answer = self.receive(0.05)
                assert answer.keys() <= {"header", "watch_id", "events", "fragment"}, answer
            except queue.Empty:
                if repeat:
                    self.stream.send(progress_request={})
        events, self.events = dict(self.events), collections.defaultdict(list)
        return events

    def receive(self, patience_s=PATIENCE_S):
        answer = self.stream.receive(patience_s)
        watch = id_of(answer)
        if events := answer.get("events"):
            revisions = [int(event["kv"]["mod_revision"]) for event in events]
            assert revisions == sorted(revisions)
            assert self.complete[watch] < revisions[0], "a revision is split, repeated or late"
            assert revisions[-1] <= revision_of(answer)
            self.complete[watch] = revisions[-1]
            if answer.get("fragment"):
                assert self.requests[watch].get("fragment")
                self.complete[watch] -= 1
                self.fragments += 1
            self.events[watch] += events
        elif not answer.get("created") and not answer.get("canceled"):
            if watch == -1:
                # A repeated request may be answered late, after a new watch has been created.
                if revision_of(answer) > self.progress:
                    self.progress = revision_of(answer)
                    self.complete = {k: max(v, self.progress) for k, v in self.complete.items()}
            else:
                assert self.requests[watch].get("progress_notify")
                self.complete[watch] = max(self.complete[watch], revision_of(answer))
        return answer


class WatchPair:
    """Equal watches on both sides of a `Pair`."""

    def __init__(self, pair):
        self.pair = pair
        self.sides = [Watches(client) for client in pair.clients]
        self.etcd, self.ours = self.sides
        for side in self.sides:
            pair.enter_context(contextlib.closing(side.stream))

    def create(self, **request):
        theirs, ours = (side.create(request) for side in self.sides)
        self.pair.compare(("create", request), theirs, ours)
        assert id_of(theirs) == id_of(ours)
        if (
            not theirs.get("canceled")
            and 0 < request.get("start_revision", 0) < self.pair.compacted
        ):
            self.pair.compare(("compacted", request), *(side.control() for side in self.sides))
            # Clients cancel such a watch, and only then etcd forgets it.
            self.cancel(id_of(theirs))

    def cancel(self, watch):
        self.pair.compare(("cancel", watch), *(side.cancel(watch) for side in self.sides))

    def compare(self):
        """Compare the events since the last time, and return their number. The difference
        `grouping` has no effect on them."""
        if not self.etcd.requests:
            return 0
        # Allow for the difference `future_progress`.
        starts = [request.get("start_revision", 0) for request in self.etcd.requests.values()]
        for _ in range(max(1, max(starts) - self.pair.revision)):
            self.pair.call("Put", key=b"c", value=b"a new revision for the progress request")
        theirs = self.etcd.catch_up(self.pair.revision, repeat=True)
        ours = self.ours.catch_up(self.pair.revision, repeat=False)
        for watch, request in self.etcd.requests.items():
            events = [self.without_old_values(each.get(watch, [])) for each in (theirs, ours)]
            self.pair.compare(("events", request), *events)
        return sum(map(len, theirs.values()))

    def without_old_values(self, events):
        """Allow for the difference `prev_kv`."""
        for event in events:
            if int(event["kv"]["mod_revision"]) == self.pair.compacted:
                event.pop("prev_kv", None)
        return events


def id_of(answer):
    return int(answer.get("watch_id", 0))

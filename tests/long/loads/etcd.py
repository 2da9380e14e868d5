"""The loads of etcd clients. They send JSON over HTTP."""

from __future__ import annotations

import base64
import http.client
import itertools
import json
import math
import time
import zlib
from typing import TYPE_CHECKING, Any

from long.loads.outages import CALL_SECONDS_MAX, outages
from long.loads.threads import LEAD_MAX, Threads, require, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

PORTS = 14100, 14101, 14102
SERVE_ETCD = "--etcd={host}:1410{n}", "--etcd-anonymous"
"""The options of a cluster that serves etcd's API at these ports."""

VALUE_BYTES = 1000

REQUESTS_PER_MOVE = 100
"""A client that moved only after an outage would end up at the replica that is never killed."""

DEADLINE_EXCEEDED, NOT_FOUND, FAILED_PRECONDITION, UNAVAILABLE = 4, 5, 9, 14
"""Codes of gRPC."""

OUTAGES = OSError, http.client.HTTPException


def encoded(text: str) -> str:
    """Return a key or a value as JSON has it."""
    return base64.b64encode(text.encode()).decode()


def number_of(entry: dict[str, str]) -> int:
    """Return the value of the counter, which must be the number of its writes."""
    number = int(base64.b64decode(entry["value"]))
    require(number == int(entry["version"]), f"write {entry['version']} has the value {number}")
    return number


class Client:
    """A connection that moves to the next replica now and then, and after an outage."""

    def __init__(self, host: str, first: int) -> None:
        """Begin with this replica."""
        self._host = host
        self._ports = itertools.islice(itertools.cycle(PORTS), first, None)
        self._requests = itertools.count(1)
        self._connect()

    def send(self, path: str, *, allowed: int = 0, **fields: Any) -> Any:
        """Return the answer, which may be the error `allowed`; None if the outcome is unknown."""
        if next(self._requests) % REQUESTS_PER_MOVE == 0:
            self._move()
        with outages.timed(path), outages.tolerated(*OUTAGES, etcd=True):
            self._connection.request("POST", f"/v3/{path}", json.dumps(fields).encode())
            answer = json.load(self._connection.getresponse())
            if not self._is_outage(answer, allowed):
                return answer
        self._move()
        return None

    def repeat(self, path: str, **fields: Any) -> Any:
        """Send a request until it has an answer."""
        with outages.timed(path):
            while (answer := self.send(path, **fields)) is None:
                pass
        return answer

    def read(self, key: str, **fields: Any) -> list[dict[str, str]]:
        """Return the entries of a key or a range."""
        return self.repeat("kv/range", key=key, **fields).get("kvs", [])

    def watch(self, key: str, revision: int) -> Iterator[list[dict[str, Any]]]:
        """Move to the next replica, and yield the events of each response until an outage."""
        self._move()
        request = {"key": key, "start_revision": revision, "progress_notify": True}
        with outages.tolerated(*OUTAGES, etcd=True):
            self._connection.request("POST", "/v3/watch", json.dumps({"create_request": request}))
            for line in self._connection.getresponse():
                if not line.endswith(b"\n") or self._is_outage(answer := json.loads(line)):
                    return
                require(not answer["result"].get("canceled"), f"a watch has ended: {answer}")
                yield answer["result"].get("events", [])

    def _is_outage(self, answer: dict[str, Any], allowed: int = 0) -> bool:
        # A stream nests its error.
        error = answer["error"] if isinstance(answer.get("error"), dict) else answer
        code = error.get("grpc_code", error.get("code", 0))
        require(code in (0, allowed, DEADLINE_EXCEEDED, UNAVAILABLE), f"etcd's API said {answer}")
        if is_outage := code not in (0, allowed):
            outages.count("Unavailable" if code == UNAVAILABLE else "DeadlineExceeded", etcd=True)
        return is_outage

    def _connect(self) -> None:
        self._connection = http.client.HTTPConnection(self._host, next(self._ports), timeout=30)

    def _move(self) -> None:
        self._connection.close()
        time.sleep(0.1)
        self._connect()


def serves_etcd(host: str, n: int) -> bool:
    """Return whether a replica answers a read."""
    return Client(host, n).send("kv/range", key=encoded("any")) is not None


class Swaps:
    """Two clients that increment a key by compare-and-swap, and a watcher of that key."""

    def __init__(self, threads: Threads, host: str, name: str, rate: float) -> None:
        """Start the clients."""
        self._threads, self._latest = threads, 0
        self._host, self._key = host, encoded(f"{name} counter")
        self._acknowledged: dict[int, int] = {}
        """The revision of each number."""
        self._unknown: set[int] = set()
        self._watched: list[int] = []
        self._writers = [threads.start(self._write, Client(host, it), rate / 2) for it in (1, 2)]
        threads.start(self._watch)

    def finish(self) -> None:
        """Check that the watcher has seen each acknowledged write, and no refused one."""
        require(
            self._read(Client(self._host, 0))[0] >= len(self._watched), "a watched write is lost"
        )
        watched = dict(enumerate(self._watched, 1))
        lost = self._acknowledged.items() - watched.items()
        require(not lost, f"the watcher lacks these numbers and revisions: {sorted(lost)[:20]}")
        extra = watched.keys() - self._acknowledged.keys() - self._unknown
        require(not extra, f"refused swaps have written {sorted(extra)[:20]}")

    def _read(self, client: Client) -> tuple[int, str]:
        least, entries = self._latest, client.read(self._key)
        number = number_of(entries[0]) if entries else 0
        require(number >= least, f"etcd's counter is {number} after {least} was written")
        return number, entries[0]["mod_revision"] if entries else "0"

    def _write(self, client: Client, rate: float) -> None:
        for _ in self._threads.paced(rate):
            wait_until(lambda: self._latest - len(self._watched) < LEAD_MAX, "the watch continues")
            number, revision = self._read(client)
            number += 1
            same = {"key": self._key, "target": "MOD", "result": "EQUAL", "mod_revision": revision}
            put = {"key": self._key, "value": encoded(str(number).ljust(VALUE_BYTES))}
            answer = client.send("kv/txn", compare=[same], success=[{"request_put": put}])
            if answer is None:
                self._unknown.add(number)
            elif answer.get("succeeded"):
                require(number not in self._acknowledged, f"two swaps have written {number}")
                self._acknowledged[number] = int(answer["header"]["revision"])
                self._latest = number
                self._threads.count("swaps")

    def _watch(self) -> None:
        client, watched = Client(self._host, 0), self._watched

        def has_all() -> bool:
            is_writing = any(it.is_alive() for it in self._writers)
            return not is_writing and len(watched) >= max(self._acknowledged, default=0)

        while not has_all():
            end = len(watched) + 200
            for events in client.watch(self._key, watched[-1] + 1 if watched else 1):
                for event in events:
                    number = number_of(event["kv"])
                    require(number == len(watched) + 1, f"watched {number} after {len(watched)}")
                    watched.append(int(event["kv"]["mod_revision"]))
                    self._threads.count("watched")
                if len(watched) >= end or has_all():
                    break


class Leases:
    """A client whose keys must last as long as their leases, which it renews, revokes or leaves."""

    SHORT_SECONDS = 5

    def __init__(self, threads: Threads, host: str, name: str, rate: float) -> None:
        """Start the client."""
        self._threads, self._client = threads, Client(host, 0)
        self._name, self._lasting = name, zlib.crc32(name.encode()) << 30
        """This lease is renewed for the whole run. The others have the following numbers."""
        self._deadlines: dict[int, float] = {}
        """Until when the key of each lease must exist."""
        threads.start(self._lease, rate)

    def finish(self) -> None:
        """Check that the keys of all leases go."""
        wait_until(lambda: not self._leased(), "all leases expire")

    def _lease(self, rate: float) -> None:
        self._grant(self._lasting, 2 * CALL_SECONDS_MAX)
        self._deadlines[self._lasting] = math.inf
        for turn in self._threads.paced(rate):
            lease = self._lasting + turn
            self._renew(self._lasting)
            if lease % 2:
                self._grant(lease, 900)
                self._renew(lease)
                self._check()
                self._revoke(lease)
            else:
                self._grant(lease, self.SHORT_SECONDS)
                self._check()
            self._threads.count("leases")
        self._revoke(self._lasting)

    def _grant(self, lease: int, seconds: int) -> None:
        self._deadlines[lease] = time.monotonic() + seconds
        # A repeated request may find that the first one has run.
        self._client.repeat("lease/grant", ID=lease, TTL=seconds, allowed=FAILED_PRECONDITION)
        # The lease may have expired by now. `_check` notices if that was too early.
        key = encoded(f"{self._name}/{lease}")
        self._client.repeat("kv/put", key=key, lease=lease, allowed=NOT_FOUND)

    def _renew(self, lease: int) -> None:
        renewed = self._client.repeat("lease/keepalive", ID=lease)
        require(renewed["result"].get("TTL"), f"lease {lease} is lost: {renewed}")

    def _revoke(self, lease: int) -> None:
        del self._deadlines[lease]
        self._client.repeat("lease/revoke", ID=lease, allowed=NOT_FOUND)
        require(lease not in self._leased(), f"the key of lease {lease} has outlived it")

    def _leased(self) -> set[int]:
        entries = self._client.read(encoded(f"{self._name}/"), range_end=encoded(f"{self._name}0"))
        return {int(entry["lease"]) for entry in entries}

    def _check(self) -> None:
        before, leased, now = time.monotonic(), self._leased(), time.monotonic()
        ends = self._deadlines.items()
        early = {lease: end - now for lease, end in ends if lease not in leased and end > now}
        require(not early, f"the keys of these leases went so many seconds too early: {early}")
        late = [lease for lease, end in ends if lease in leased and end + CALL_SECONDS_MAX < before]
        require(not late, f"the keys of these leases have outlived them: {late}")
        self._deadlines = {lease: end for lease, end in ends if lease in leased}

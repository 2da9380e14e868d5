"""Seeded random requests for keys and leases. Few keys and values make them meet often."""

import random

# At most 12, because of the difference `ties`.
KEYS = [b"\0", b"a", b"a\0", b"a/1", b"a/2", b"a0", b"ab", b"b", b"b/1", b"c", b"\xff", b"\xff\xff"]
VALUES = [b"", b"0", b"1", b"10", b"x", b"\0\xff", "é".encode() * 200]
LEASES = [1, 2, 3, 255, 2**63 - 1, -7]


class Requests(random.Random):
    """Requests that fit the revisions which `pair` has seen."""

    def __init__(self, seed, pair):
        super().__init__(seed)
        self.pair = pair

    def any(self):
        """Return the name of a method, and a request."""
        kinds = [
            (25, "Range", self.range),
            (25, "Put", self.put),
            (4, "DeleteRange", self.delete),
            (30, "Txn", self.harmless_txn),
            (2, "Compact", self.compact),
            (4, "LeaseGrant", lambda: {"ID": self.lease(), "TTL": self.randint(1000, 9000)}),
            (2, "LeaseRevoke", lambda: {"ID": self.lease()}),
            (2, "LeaseKeepAlive", lambda: {"ID": self.lease()}),
            (3, "LeaseTimeToLive", lambda: {"ID": self.lease(), "keys": self.chance(0.7)}),
            (1, "LeaseLeases", dict),
        ]
        [(_, name, make)] = self.choices(kinds, [weight for weight, _, _ in kinds])
        return name, make()

    def range(self):
        return self.keys() | self.some(
            revision=(0.3, self.revision()),
            limit=(0.4, self.randint(-1, 6)),
            sort_order=(0.4, self.randrange(3)),
            sort_target=(0.4, self.randrange(5)),
            serializable=(0.2, True),
            keys_only=(0.2, True),
            count_only=(0.1, True),
            min_mod_revision=(0.1, self.revision()),
            max_mod_revision=(0.1, self.revision()),
            min_create_revision=(0.1, self.revision()),
            max_create_revision=(0.1, self.revision()),
        )

    def put(self):
        request = {"key": self.key()} | self.some(
            prev_kv=(0.4, True), ignore_value=(0.08, True), ignore_lease=(0.08, True)
        )
        return request | self.some(
            value=(0.1 if "ignore_value" in request else 1, self.choice(VALUES)),
            lease=(0.1 if "ignore_lease" in request else 0.25, self.lease()),
        )

    def delete(self):
        return self.keys(0.4) | self.some(prev_kv=(0.5, True))

    def harmless_txn(self):
        """Allow for the difference `deleted_key`."""
        while True:
            txn = self.txn()
            deletes = operations(txn, "request_delete_range")
            starts = [each["key"] for each in deletes if each.get("range_end") == b"\0"]
            if not any(put["key"] >= s for put in operations(txn, "request_put") for s in starts):
                return txn

    def txn(self, depth=0):
        return {
            "compare": [self.compare() for _ in range(self.choice([0, 1, 1, 1, 2, 3]))],
            "success": [self.operation(depth) for _ in range(self.randrange(5 - depth))],
            "failure": [self.operation(depth) for _ in range(self.randrange(3))],
        }

    def operation(self, depth):
        [kind] = self.choices(["range", "put", "delete", "txn"], [4, 5, 1, 2 * (depth < 3)])
        if kind == "txn":
            return {"request_txn": self.txn(depth + 1)}
        return {f"request_{kind.replace('delete', 'delete_range')}": getattr(self, kind)()}

    def compare(self):
        operands = [
            {"version": self.randrange(4)},
            {"create_revision": self.choice([0, self.revision()])},
            {"mod_revision": self.choice([0, self.revision()])},
            {"value": self.choice(VALUES)},
            {"lease": self.choice([0, self.lease()])},
        ]
        target = self.randrange(5)
        # An operand for another target counts as zero.
        operand = operands[target] if self.chance(0.9) else self.choice([{}, *operands])
        return self.keys(0.25) | {"target": target, "result": self.randrange(4)} | operand

    def compact(self):
        return {"revision": self.revision(), "physical": self.chance(0.5)}

    def keys(self, ranges=0.75):
        if not self.chance(ranges):
            return {"key": self.key()}
        first, end = sorted([self.key(), self.key()])
        choices = [(first, end), (first, b"\0"), (b"\0", b"\0"), (b"a/", b"a0"), (end, first)]
        [(key, range_end)] = self.choices(choices, [5, 2, 2, 1, 1])
        return {"key": key, "range_end": range_end}

    def key(self):
        return b"" if self.chance(0.004) else self.choice(KEYS)

    def lease(self):
        return self.choice(LEASES)

    def revision(self):
        now, compacted = self.pair.revision, self.pair.compacted
        edges = [-1, 0, 1, compacted - 1, compacted, compacted + 1, now, now + 1]
        if self.chance(0.3):
            return self.choice(edges)
        return self.randint(max(compacted, now - 30, 1), now)

    def some(self, **fields):
        return {name: value for name, (chance, value) in fields.items() if self.chance(chance)}

    def chance(self, probability):
        return self.random() < probability


def operations(txn, kind):
    for operation in txn["success"] + txn["failure"]:
        if kind in operation:
            yield operation[kind]
        if "request_txn" in operation:
            yield from operations(operation["request_txn"], kind)

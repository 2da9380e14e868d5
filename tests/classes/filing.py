"""Hosted classes with all that cluster version 4 adds to their tables."""

import collections
import secrets

import concoord


class Owner:
    def __init__(self, since):
        self.since = since
        self.password = secrets.token_hex()
        self.visits = collections.defaultdict(lambda: 10)
        self.latest = collections.deque(maxlen=2)
        self.migrations = 0

    @concoord.migration(1)
    def count_migration(self):
        self.migrations += 1

    def visit(self, page):
        self.visits[page] += 1
        self.latest.append(page)
        return self.visits[page]

    @concoord.readonly
    def counts(self):
        return dict(self.visits)


class Folder:
    by_label = concoord.Index(concoord.each("labels"), "number")
    by_owner = concoord.Index(
        "owner", "closed", keep_none=True, references=Owner, on_remove="cascade"
    )

    def __init__(self, owner, number, labels):
        self.owner, self.number, self.labels = owner, number, labels
        self.closed = None

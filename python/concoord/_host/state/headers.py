"""Converts the header of a class to its record, and back.

The *header* is what a worker stores about a class as a whole, such as the number of its objects.
The driver's `objects/headers.rs` describes the fields, and passes them as nested dicts.

The record is the pickle of a tuple with a fixed order. Up to three optional elements follow the
original fields: the fields that cluster version 3 added, the pending cascades (version 4), and
whether a child was removed without an erasure (version 4). Earlier releases can't read these
elements, so trailing ones are omitted while they are empty.
"""

from __future__ import annotations

import pickle
from typing import Any

Header = dict[str, Any]

NOTHING_ADDED: tuple[Any, ...] = 0, [], False, {"objects": {}, "swept": [], "cancelled": {}}, None


def dump(header: Header) -> bytes:
    """Pickle a header, in the format of its record."""
    sweep = header["sweep"]
    walk = sweep["walk"]
    failures = header["failures"]
    fields = (
        header["count"],
        sweep["ending"],
        sweep["muted"],
        sweep["ended"],
        sweep["pending"],
        walk and (walk["sessions"], walk["next_key"]),
        header["last_token"],
        (failures["timers"], failures["sweep"]),
    )
    cancelled = {
        name: [(call["session"], call["sequence"]) for call in calls]
        for name, calls in sweep["set_aside"]["cancelled"].items()
    }
    added = (
        header["last_number"],
        [(block["method"], block["name"]) for block in header["blocks"]],
        header["has_overdue"],
        sweep["set_aside"] | {"cancelled": cancelled},
        header["frees_at_ms"],
    )
    if header["has_unerased_removals"]:
        return pickle.dumps((*fields, added, header["cascades"], True))
    if header["cascades"]:
        return pickle.dumps((*fields, added, header["cascades"]))
    return pickle.dumps(fields if added == NOTHING_ADDED else (*fields, added))


def load(pickled: bytes) -> Header:
    """Unpickle the record of a header, and return the nested dicts that the driver expects."""
    fields = pickle.loads(pickled)  # noqa: S301 - a replica wrote this pickle, not a client
    count, ending, muted, ended, pending, walk, last_token, failures, *rest = fields
    last_number, blocks, has_overdue, set_aside, frees_at_ms = rest[0] if rest else NOTHING_ADDED
    cancelled = {
        name: [{"session": session, "sequence": sequence} for session, sequence in calls]
        for name, calls in set_aside["cancelled"].items()
    }
    return {
        "count": count,
        "sweep": {
            "ending": ending,
            "muted": muted,
            "ended": ended,
            "pending": pending,
            "walk": walk and {"sessions": walk[0], "next_key": walk[1]},
            "set_aside": set_aside | {"cancelled": cancelled},
        },
        "last_token": last_token,
        "last_number": last_number,
        "blocks": [{"method": method, "name": name} for method, name in blocks],
        "frees_at_ms": frees_at_ms,
        "has_overdue": has_overdue,
        "cascades": rest[1] if rest[1:] else {},
        "has_unerased_removals": rest[2] if rest[2:] else False,
        "failures": {"timers": failures[0], "sweep": failures[1]},
    }

"""Fuzzes the decoder of values such as `deque`, `range` and numpy arrays with arbitrary fields.

Each input must either be refused, or decode to a small value that survives another round trip.
"""

import numpy as np
from fuzzing.inputs import Input

from concoord import decode, encode
from concoord._values import arrays, common
from concoord.standin import Origin, Record

FIELDS = {
    "deque": ("items", "maxlen"),
    "Counter": ("items",),
    "OrderedDict": ("items",),
    "defaultdict": ("items", "factory"),
    "frozendict": ("root",),
    "range": ("start", "stop", "step"),
    "slice": ("start", "stop", "step"),
    "view": ("items",),
    "iterator": ("items",),
    "mark": ("name",),
    "number": ("name", "value"),
    "array": ("dtype", "shape", "data"),
}
NAMES = [*arrays.ITEM_BYTES, *common.FACTORIES, "ITSELF", "object", "eval"]


def run(data):
    encoded = encode(record(Input(data), depth=2))
    try:
        with np.errstate(all="raise"):
            value = decode(encoded)
    except ValueError:
        return
    again = encode(value)
    assert len(again) <= 2 * len(encoded)
    assert encode(decode(again)) == again


def record(source, depth):
    name = source.choice(list(FIELDS))
    origin = Origin(0, hashable=False, ordered=False, module=common.MODULE, name=name)
    return Record(origin, {it: field(source, depth) for it in FIELDS[name]}, {})


def field(source, depth):
    forms = [
        lambda: None,
        source.integer,
        source.number,
        source.bytes,
        lambda: source.choice(NAMES),
        lambda: [source.below(4) for _ in range(source.below(4))],
        lambda: [source.integer() for _ in range(source.below(4))],
        lambda: {source.text(): source.integer() for _ in range(source.below(4))},
        lambda: [record(source, depth - 1)] if depth else [],
    ]
    return source.choice(forms)()

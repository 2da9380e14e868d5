"""Sort keys have the order of their values, and none is the beginning of another."""

import itertools

from fuzzing.inputs import Input

from concoord._concoord import sort_key


def run(data):
    source = Input(data)
    draw = source.kind()
    values = [draw() for _ in range(3)]
    try:
        pairs = [(it, sort_key(it)) for it in values]
        other = sort_key(source.kind()())
    except ValueError as error:
        if "too large" in str(error):
            return
        raise
    for (a, key_a), (b, key_b) in itertools.permutations(pairs, 2):
        assert (a < b, a == b) == (key_a < key_b, key_a.startswith(key_b)), (a, b)
        assert key_a == other or not key_a.startswith(other), (a, other)
        # A range of all keys with a prefix ends before this byte.
        assert key_a < b"\xff"

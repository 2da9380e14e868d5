"""Sets and dicts whose keys have the same hash."""

from __future__ import annotations

import dataclasses
import itertools
import sys
import uuid
from decimal import Decimal

import pytest
from support.waiting import until
from test_hosting import have_equal_state

import concoord
from concoord._concoord import decode, encode

MODULUS = sys.hash_info.modulus


@dataclasses.dataclass(frozen=True)
class Box:
    number: int


KEYS = {
    "int": int,
    "Decimal": Decimal,
    "UUID": lambda number: uuid.UUID(int=number),
    "tuple": lambda number: ("a", number),
    "frozenset": lambda number: frozenset([number]),
    "dataclass": Box,
    "complex": lambda number: complex(-sys.hash_info.imag, 1) * (number // MODULUS),
}


@pytest.mark.parametrize("container", [set, frozenset, dict.fromkeys])
@pytest.mark.parametrize("kind", KEYS)
def test_many_keys_with_the_same_hash_are_refused(container, kind: str) -> None:
    keys = [KEYS[kind](number * MODULUS) for number in range(100)]
    assert decode(encode(container(keys[:10]))) == container(keys[:10])
    with pytest.raises(ValueError, match="same hash"):
        decode(encode([container(keys)]))


def test_large_keys_with_the_same_hash_are_refused() -> None:
    with pytest.raises(ValueError, match="same hash"):
        decode(encode({Decimal(1), (MODULUS << 20_000) + 1}))


def test_ordinary_collisions_are_accepted() -> None:
    for value in (
        set(itertools.product(range(-2, 2), repeat=6)),
        {2**exponent for exponent in range(1024)},
        {2.0**exponent for exponent in range(-1074, 1024)},
    ):
        assert decode(encode(value)) == value


def test_all_replicas_refuse_a_call_with_colliding_keys(cluster) -> None:
    cluster.start("tencounter.TenCounter", 3)
    with concoord.connect(cluster.bootstrap) as counter:
        with pytest.raises(ValueError, match="same hash"):
            counter.__concoordinit__({number * MODULUS for number in range(1000)})
        assert counter.getvalue() == 0
        until(lambda: have_equal_state(cluster))

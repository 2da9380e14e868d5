from __future__ import annotations

import collections
import datetime
import socket
import uuid
from decimal import Decimal
from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from concoord import exception
from concoord._concoord import decode, encode

TEXT = st.text(st.characters(exclude_categories=["Cs"]))
ZONES = st.timedeltas(datetime.timedelta(hours=-23), datetime.timedelta(hours=23)).map(
    lambda offset: datetime.timezone(datetime.timedelta(seconds=int(offset.total_seconds())))
)
HASHABLE = st.recursive(
    st.one_of(
        st.none(),
        st.booleans(),
        st.integers(),
        st.floats(allow_nan=False),
        TEXT,
        st.binary(),
        st.datetimes(timezones=st.none() | ZONES),
        st.dates(),
        st.times(),
        st.timedeltas(),
        st.decimals(allow_nan=False),
        st.uuids(),
        st.complex_numbers(allow_nan=False),
    ),
    lambda inner: st.lists(inner).map(tuple) | st.frozensets(inner),
    max_leaves=8,
)
VALUES = st.recursive(
    HASHABLE,
    lambda inner: (
        st.lists(inner)
        | st.lists(inner).map(tuple)
        | st.sets(HASHABLE)
        | st.dictionaries(HASHABLE, inner)
    ),
    max_leaves=12,
)


def shape(value: object) -> object:
    """Return a value with details that `==` ignores: 1, 1.0 and True, and the order of a dict."""
    if isinstance(value, list | tuple):
        return type(value), [shape(item) for item in value]
    if isinstance(value, dict):
        return dict, [(shape(key), shape(item)) for key, item in value.items()]
    return type(value), repr(value) if isinstance(value, Decimal | float) else value


@pytest.mark.heavy
@given(VALUES)
def test_decoded_value_equals_the_encoded_one(value: object) -> None:
    assert shape(decode(encode(value))) == shape(value)


@given(st.binary())
def test_arbitrary_bytes_decode_or_raise_an_error(data: bytes) -> None:
    try:
        value = decode(data)
    except (ValueError, TypeError, ArithmeticError):
        return
    assert decode(encode(value)) is not NotImplemented


@pytest.mark.parametrize("bits", [62, 63, 64, 65, 127, 128, 4096])
@pytest.mark.parametrize("sign", [1, -1])
def test_ints_of_any_size_can_be_encoded(bits: int, sign: int) -> None:
    for value in (sign * 2**bits - 1, sign * 2**bits, sign * 2**bits + 1):
        assert decode(encode(value)) == value


def test_nan_and_buffers_can_be_encoded() -> None:
    assert repr(decode(encode(float("nan")))) == "nan"
    assert str(decode(encode(Decimal("sNaN")))) == "sNaN"
    assert decode(encode(bytearray(b"ab"))) == b"ab"
    assert decode(encode(memoryview(b"ab"))) == b"ab"


def test_time_zone_is_encoded_as_its_offset() -> None:
    at = datetime.datetime(2026, 1, 2, 3, 4, 5, 6, datetime.UTC)
    assert decode(encode(at)) == at
    assert decode(encode(at)).utcoffset() == datetime.timedelta(0)


class Text(str):
    __slots__ = ()


@pytest.mark.parametrize(
    ("value", "error", "words"),
    [
        (socket.socket, TypeError, "cannot encode type"),
        ([0, 1, Fraction(1, 2)], TypeError, "item 2: cannot encode fractions.Fraction"),
        (
            {"job": {"tasks": ((), object())}},
            TypeError,
            "value of 'job', value of 'tasks', item 1: cannot encode object",
        ),
        (Text("a"), TypeError, "cannot encode test_value.Text: convert it with str(...)"),
        (
            type("Ordered", (collections.OrderedDict,), {"__module__": "shop"})(),
            TypeError,
            "cannot encode shop.Ordered: convert it with dict(...)",
        ),
        ({object}, TypeError, "an element of the set: cannot encode type"),
        (ValueError(1, object()), TypeError, "args[1]: cannot encode object"),
        (
            ["\ud800"],
            ValueError,
            "item 0: cannot encode a str with a lone surrogate: it is not Unicode text",
        ),
        (test_ints_of_any_size_can_be_encoded, TypeError, "cannot encode function"),
    ],
)
def test_error_names_the_part_that_cannot_be_encoded(
    value: object, error: type, words: str
) -> None:
    with pytest.raises(error) as raised:
        encode(value)
    assert str(raised.value) == words
    assert type(raised.value) is error


def test_cycle_raises_an_error() -> None:
    cycle: list[object] = []
    cycle.append(cycle)
    with pytest.raises(ValueError, match="it contains itself, or nests deeper than 96 levels"):
        encode(cycle)
    with pytest.raises(ValueError, match="it contains itself"):
        encode({"a": cycle})


def test_values_can_be_nested_up_to_the_limit() -> None:
    value: object = 1
    for _ in range(96):
        value = [value]
    assert decode(encode(value)) == value
    with pytest.raises(ValueError, match="deeper than 96"):
        encode([value])


class StrangeZone(datetime.tzinfo):
    def utcoffset(self, at: datetime.datetime | None) -> datetime.timedelta:
        raise RuntimeError("no idea")


def test_exception_during_encoding_is_the_cause_of_the_error() -> None:
    with pytest.raises(
        TypeError, match="item 0: cannot encode it: RuntimeError: no idea"
    ) as raised:
        encode([datetime.datetime(2026, 1, 1, tzinfo=StrangeZone())])
    assert isinstance(raised.value.__cause__, RuntimeError)


@pytest.mark.parametrize(
    "error",
    [
        KeyError("a"),
        FileNotFoundError(2, "no such thing"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"),
        ValueError("one", 2, None),
        StopIteration(3),
        exception.NonDeterministicError("no"),
        exception.CallTimeoutError("late"),
    ],
)
def test_built_in_exceptions_keep_their_class(error: Exception) -> None:
    back = decode(encode(error))
    assert type(back) is type(error)
    assert back.args == error.args


class OurOwnError(Exception):
    pass


@pytest.mark.parametrize("error", [SystemExit(1), KeyboardInterrupt()])
def test_exceptions_that_end_programs_become_remote_errors(error: BaseException) -> None:
    back = decode(encode(error))
    assert type(back) is exception.RemoteError
    assert (back.module, back.name) == (type(error).__module__, type(error).__name__)
    assert back.args == error.args
    again = decode(encode(back))
    assert (again.module, again.name, again.args) == (back.module, back.name, back.args)


def test_names_from_a_peer_are_never_called_or_imported() -> None:
    # Encode an exception, and replace its class name by that of a built-in function, or of another
    # name in one of ConCoord's modules.
    valid = encode(OurOwnError("echo"))
    for module, name in [(b"builtins", b"exec"), (b"builtins", b"print"), (b"os", b"error"),
                         (b"concoord.exception", b"Any"), (b"builtins", b"object")]:  # fmt: skip
        malicious = valid.replace(b"\x6atest_value", bytes([0x60 + len(module)]) + module)
        malicious = malicious.replace(b"\x6bOurOwnError", bytes([0x60 + len(name)]) + name)
        assert malicious != valid
        back = decode(malicious)
        assert type(back) is exception.RemoteError
        assert back.name == name.decode()


def test_uuid_keeps_its_bytes() -> None:
    assert decode(encode(uuid.UUID(int=1))) == uuid.UUID(int=1)

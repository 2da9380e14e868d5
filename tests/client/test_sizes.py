"""The encoding of Python values that are too large, in a client and in a worker."""

from __future__ import annotations

import dataclasses
import enum
from typing import TYPE_CHECKING

import pytest
from bulky import BulkyError, doubled
from support.frames import WorkerProcess

from concoord._concoord import decode, encode
from concoord.exception import ResultTooLargeError, TooLargeError
from concoord.object.map import Map

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(scope="module")
def bulky() -> Iterator[WorkerProcess]:
    with WorkerProcess("bulky.Bulky") as worker:
        yield worker


def error_of(worker: WorkerProcess, version: int, method: str, argument: object) -> BaseException:
    worker.version = version
    return worker.call(method, argument).error


@pytest.mark.parametrize("kind", ["bytes", "text", "list", "shared"])
def test_large_result_raises_its_own_error(bulky: WorkerProcess, kind: str) -> None:
    error = error_of(bulky, 2, "make", kind)
    assert type(error) is ResultTooLargeError
    assert isinstance(error, ValueError)
    assert str(error).endswith("bytes, 4194304 is the most")
    assert type(bulky.read("look", kind).error) is ResultTooLargeError


def test_errors_of_version_1_are_those_of_release_2_0(bulky: WorkerProcess) -> None:
    error = error_of(bulky, 1, "make", "text")
    assert type(error) is ValueError
    assert str(error) == "the result takes 5242885 bytes, 4194304 is the most"
    assert type(error_of(bulky, 1, "make", "object at the end")) is TypeError
    assert type(error_of(bulky, 1, "make", "shared")) is ValueError
    for kind in ("text", "shared"):
        error = error_of(bulky, 1, "fail", kind)
        assert (type(error), error.args, vars(error)) == (BulkyError, (), {})


@pytest.mark.parametrize(
    ("kind", "remains"),
    [
        ("text", "x" * 4096 + " [cut: 5242880 characters in all]"),
        ("bytes", b"x" * 4096 + b" [cut: 5242880 bytes in all]"),
        ("list", "[cut: a large list]"),
        ("shared", "[cut: a large list]"),
    ],
    ids=lambda each: each[:6],
)
def test_large_exception_is_cut_and_says_so(bulky: WorkerProcess, kind: str, remains) -> None:
    error = error_of(bulky, 2, "fail", kind)
    assert (type(error), error.args, error.code) == (BulkyError, (remains, 7), 3)


@dataclasses.dataclass(frozen=True)
class Pair:
    left: object
    right: object


@pytest.mark.parametrize(
    "double",
    [
        lambda value: [value, [value]],
        lambda value: {"left": value, "right": value},
        lambda value: frozenset([(1, value), (0, value)]),
        lambda value: Pair(value, value),
        lambda value: KeyError(value, value),
    ],
)
def test_shared_parts_are_encoded_like_copies_or_refused(double) -> None:
    values = ["x" * 2000]
    for _ in range(40):
        values.append(double(values[-1]))
    # In a decoded value, no part is shared.
    assert encode(values[4]) == encode(decode(encode(values[4])))
    assert repr(decode(encode(values[4]))).count("x" * 2000) == 16
    with pytest.raises(ValueError, match="the value takes at least"):
        encode(values[40])


LARGE = ("y" * 2000,)


class Odd(enum.Enum):
    MEMBER = (LARGE, int)


def test_shared_part_survives_if_its_first_copy_has_moved_or_is_gone() -> None:
    # The set is sorted after its elements are written. One of the numbers comes after the tuple.
    for number in range(20):
        value = [{LARGE, number, -number}, [LARGE]]
        assert decode(encode(value)) == value
    # The value of the member is replaced by its `repr`.
    assert decode(encode([Odd.MEMBER, [[LARGE]]])) == [Odd.MEMBER, [[LARGE]]]


@pytest.mark.heavy
def test_local_object_has_no_limit_for_results_but_refuses_endless_arguments() -> None:
    local = Map()
    items = dict.fromkeys(range(3), b"x" * (2 << 20))
    local.update(items)
    assert local.values() == list(items.values())
    with pytest.raises(TooLargeError):
        local.put(1, doubled())

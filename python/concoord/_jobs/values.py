"""Encodes and decodes the values of a job. Encoding stops at the size limit of a job."""

from __future__ import annotations

from typing import Any

from concoord._concoord import decode, encode_to_store
from concoord._values import instances
from concoord.exception import (
    FatalJobError,
    JobCancelledError,
    JobFailedError,
    NoSuchJobError,
    TooLargeError,
)

BYTES_MAX = 3 << 20
"""A copy of `JOB_BYTES_MAX` in `concoord.object._jobterms`.

Hosted methods use this module, and their process must load `_jobterms` only from the code that the
cluster stores. So this module can't import the constant.
"""


def encode_for_job(what: str, value: object) -> bytes:
    """Return the bytes of a value, or raise the `TooLargeError` that its job would raise."""
    encoded = encode_to_store(value, BYTES_MAX)
    if encoded is None:
        raise TooLargeError(
            f"{what} can't be stored: the values of a job may take 3 MiB together. Store large "
            "data elsewhere, and pass its address"
        )
    return encoded


def encoded_result(what: str, value: Any) -> bytes:
    """Encode a result, or raise `FatalJobError`: another attempt would only repeat the effects."""
    try:
        return encode_for_job(what, value)
    except TooLargeError as error:
        raise FatalJobError(*error.args) from None
    except Exception as error:
        message = f"{what} can't be stored: {error}"
        raise FatalJobError(message) from error


def read_stored(encoded: bytes) -> tuple[Any, Any]:
    """Decode a value. Also return its first part that no longer fits its class, or None."""
    with instances.misfits() as misfits:
        value = decode(encoded)
    return value, misfits[0] if misfits else None


def value_of(job: str, outcome: tuple[Any, ...], *, returns_error: bool = False) -> Any:
    """Return the result of a job that has ended, or raise the error that says why it has none."""
    state, result, last_error = outcome
    error: Exception
    match state:
        case "done":
            return decode(result)
        case "dead":
            error = JobFailedError(f"the job {job!r} is dead: {last_error}")
        case "cancelled":
            error = JobCancelledError(f"the job {job!r} was cancelled")
        case _:
            error = NoSuchJobError(f"the queue has no job {job!r}")
    if returns_error:
        return error
    raise error

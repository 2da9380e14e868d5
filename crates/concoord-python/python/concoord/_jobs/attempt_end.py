"""Decides what the exception that ends an attempt means for the failures of its steps.

The failures that have caused it are forgotten, so their steps run again. But if code that may have
seen a failure has begun another step, the job has taken the way of that failure. With
`strict_steps`, the failure is then *final*. Otherwise the job gets a warning.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, NamedTuple

from concoord._jobs import failures
from concoord._jobs.ledger import Ledger, Role, Strictness, Try
from concoord.exception import FatalJobError
from concoord.object._jobterms import CANCELLATION, FAILURE

if TYPE_CHECKING:
    from concoord.object._jobterms import Step, StepKey

RETRY = "`retry` with failed_steps=True"


class AttemptEnd(NamedTuple):
    """What the queue is told besides the exception."""

    retried: list[StepKey]
    is_fatal: bool
    advice: str | None = None
    warning: str | None = None


def judge(ledger: Ledger, error: BaseException) -> AttemptEnd:
    """Decide for a task that has raised this."""
    is_strict = ledger.strictness is Strictness.STRICT
    causes = failures.causes(error, is_strict=is_strict)
    candidates = _candidates(ledger, causes)
    reactions = _reactions(ledger, candidates)
    retried = _without(candidates, set(reactions)) if is_strict else candidates
    failed = [it for it in ledger.failed if it.outcome and it.outcome.failed_try is not None]
    keys = [it.outcome.key for it in failed if it in retried and it.outcome]
    is_fatal = any(isinstance(it, FatalJobError) for it in failures.leaves(error))
    culprits = [it for it in failed if id(it.error) in causes]
    final = [it for it in culprits if it in reactions] if is_strict else []
    if final:
        # Each further attempt would get the same exception.
        reason = (
            f"the failure of {final[0].name!r} is final, since {reactions[final[0]]!r} has begun "
            f"after it. Give the step retries with job.step_with, or use {RETRY}"
        )
        return AttemptEnd(keys, is_fatal=True, advice=reason)
    advice = warning = None
    if not is_fatal and not culprits:
        advice = _advice(ledger, [it for it in failed if it not in retried])
    if reactions and ledger.strictness is Strictness.WARNING:
        failure, reaction = next(iter(reactions.items()))
        warning = (
            f"the step {failure.name!r} will run again, although {reaction!r} has begun after its "
            "failure, so the job may take both ways. With strict_steps=True, the failure is final"
        )
    return AttemptEnd(keys, is_fatal, advice, warning)


def repeated_inside(ledger: Ledger, step: Try, error: BaseException) -> list[Try]:
    """Return the inner failures that run again in the next try of a step that has raised this."""
    inner = [it for it in ledger.failed if it.is_inside(step)]
    if not inner:
        return []
    is_strict = ledger.strictness is Strictness.STRICT
    retried = _candidates(ledger, failures.causes(error, is_strict=is_strict))
    if is_strict:
        retried = _without(retried, set(_reactions(ledger, retried)))
    return [it for it in inner if it in retried]


def partial_copy(ledger: Ledger, error: BaseException) -> Step | None:
    """Return a stored failure, if the task has raised this for want of a part of its exception."""
    of_steps = {id(it.error) for it in ledger.failed}
    for each in ledger.failed:
        outcome = each.outcome
        if each.is_new or each.is_hidden or not (each.error and outcome):
            continue
        if outcome.kind == FAILURE and failures.lacks_part(outcome, each.error, error, of_steps):
            return outcome
    return None


def _candidates(ledger: Ledger, causes: set[int]) -> set[Try]:
    """Return the failures that end the attempt.

    These are its causes, the steps inside of those, those that were cancelled along with them, and
    the tries that a loop has made just before. So is a new failure if no step began after it.
    """
    culprits = {id(it.error): it for it in ledger.failed if id(it.error) in causes}.values()
    found = set()
    for each in reversed(ledger.failed):
        is_bound = id(each.error) in causes or isinstance(each.error, asyncio.CancelledError)
        if is_bound and any(each.began < it.ended and it.began < each.ended for it in culprits):
            found.add(each)
        if each in found and each.repeats:
            found.add(each.repeats)
    found.update(it for it in ledger.failed if it.is_new and it.ended > ledger.last_beginning)
    return found


def _reactions(ledger: Ledger, candidates: set[Try]) -> dict[Try, str]:
    """Return each failure to which a step may be the reaction, with the name of that step."""
    begun = [it for it in ledger.tries if it.has_begun and it.role is not Role.IMPLIED]
    asked = {it.outcome.key for it in ledger.tries if it.outcome}
    skipped = [it for it in ledger.stored if it.key not in asked]
    found = {}
    for failure in ledger.failed:
        outcome = failure.outcome
        if failure not in candidates or failure.is_hidden or not outcome:
            continue
        later = (it for it in begun if _may_react(it, failure))
        names = (it.name for it in later if it.name != failure.name or it not in candidates)
        stored = (it.name for it in skipped if it.number > outcome.number)
        if name := next(names, None) or next(stored, None):
            found[failure] = name
    return found


def _may_react(step: Try, failure: Try) -> bool:
    # A task may ask for its next step before a cancellation has reached the last one.
    is_cancelled = failure.outcome is not None and failure.outcome.kind == CANCELLATION
    return failure in step.seen or (is_cancelled and step.asked < failure.ended < step.began)


def _without(candidates: set[Try], final: set[Try]) -> set[Try]:
    """Leave out these failures, and the tries that `step_with` has made before them."""
    left = set(candidates)
    for each in final:
        left.discard(each)
        earlier = each.repeats
        while earlier and earlier.is_hidden:
            left.discard(earlier)
            earlier = earlier.repeats
    return left


def _advice(ledger: Ledger, kept: list[Try]) -> str | None:
    """Name the remedy for a task that raises because of a failure that it has caught."""
    names = [it.name for it in kept if not it.is_hidden and not ledger.has_result(it.name)]
    if not names or ledger.strictness is Strictness.V2_1:
        return None
    advice = f"the failure of {names[0]!r} is stored. To run that step again, use {RETRY}"
    if ledger.strictness is Strictness.WARNING:
        advice += ", or give the workers CONCOORD_COMPAT=2.1"
    return advice

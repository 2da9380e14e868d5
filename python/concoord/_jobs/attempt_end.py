"""Decides what the exception that ends an attempt means for the failures of its steps.

The failures that have caused it are forgotten, so their steps run again. But if a step has begun in
reaction to a failure, the job has taken the way of that failure. With `strict_steps`, the failure
is then *final*. Otherwise the job gets a warning.

A step in the handler of a failure is a reaction. For any other later step, a `Rehearsal` decides.
That calls no step's function, so it proves nothing about inner steps, nor about the further items
of a batch, nor about a step that follows a time-out. In a strict queue these are reactions, too.
Any other strict task gets a warning.
"""

from __future__ import annotations

import asyncio
import enum
from typing import TYPE_CHECKING, NamedTuple

from concoord._jobs import failures
from concoord._jobs.batches import Batch, Batches
from concoord._jobs.ledger import Ledger, Role, Strictness, Try
from concoord.exception import FatalJobError
from concoord.object._jobterms import CANCELLATION, FAILURE, SLEEP, STEP

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from concoord.object._jobterms import Step, StepKey

RETRY = "`retry` with failed_steps=True"

REMEDY = "With Jobs(strict_steps=True), such a failure is final"


class Ask(NamedTuple):
    """A try of a step, in any run."""

    name: str
    nth: int


class Question(NamedTuple):
    """Whether the task asks for the `wanted` steps while the `held` ones don't end."""

    held: set[StepKey]
    wanted: set[Ask]
    races: set[str]
    """The races that have both kinds of steps."""
    concerns_earlier_run: bool


class Answer(NamedTuple):
    """What the task has asked for in a rehearsal before it got a held failure."""

    reached: set[Ask]
    delayed: set[Ask]
    """Those that have followed an idle wait: a sleep, or a time-out on a held step."""


class TryEnd(NamedTuple):
    """The inner failures that run again in the next try of a step."""

    repeated: list[Try]
    warning: str | None = None


class AttemptEnd(NamedTuple):
    """What the queue is told besides the exception."""

    retried: list[StepKey]
    is_fatal: bool
    advice: str | None = None
    warning: str | None = None


class _Evidence(enum.Enum):
    """How plain it is that a later step reacts to a failure."""

    CERTAIN = enum.auto()
    LIKELY = enum.auto()
    """The code that has asked for it has got the failure, or has started the failed work."""
    POSSIBLE = enum.auto()
    LATER_ITERATION = enum.auto()
    """It is in a later turn of the loop that has asked for the failed step."""
    SKIPPED = enum.auto()
    """It is from an earlier run, and this one has not reached it."""


class _LaterStep(NamedTuple):
    """A step that has begun after a failure."""

    failure: Try
    step: Ask
    kind: str
    evidence: _Evidence
    races: set[str]
    within: Try | None = None
    """The step whose function has asked for it, if the failure is inside of that, too."""
    batch_item: Ask | None = None
    """The first step of its item, if that may have waited for the failure as a part of a batch."""

    def is_in_batch(self, reached: set[Ask] | None) -> bool:
        """Return whether its item has waited. Otherwise the step has waited for another reason."""
        return self.batch_item is not None and self.batch_item not in (reached or ())


def question(ledger: Ledger, error: BaseException) -> Question | None:
    """Return what a rehearsal must show before `judge` can decide, if anything."""
    if not ledger.strictness.is_strict:
        return None
    causes = failures.causes(error, is_strict=True)
    candidates = _candidates(ledger, causes)
    later_steps = [
        it
        for it in _later_steps(ledger, candidates)
        if it.evidence is not _Evidence.LATER_ITERATION
    ]
    final = {it.failure for it in later_steps if it.evidence is _Evidence.CERTAIN}
    doubts = [it for it in later_steps if it.failure not in final and it.within is None]
    if not doubts or any(id(it.error) in causes for it in final):
        return None
    return Question(
        held={it.outcome.key for it in _without(candidates, final) if it.outcome},
        wanted={it.step for it in doubts},
        races={race for it in doubts for race in it.races},
        concerns_earlier_run=any(it.evidence is _Evidence.SKIPPED for it in doubts),
    )


def judge(ledger: Ledger, error: BaseException, answer: Answer) -> AttemptEnd:
    """Decide for a task that has raised this."""
    is_strict = ledger.strictness.is_strict
    causes = failures.causes(error, is_strict=is_strict)
    candidates = _candidates(ledger, causes)
    later_steps = list(_later_steps(ledger, candidates))
    reactions = _reactions(later_steps, ledger.strictness, answer if is_strict else None)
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
            "after it. "
        )
        if ledger.strictness is Strictness.STRICT_QUEUE:
            reason += (
                "In a strict queue, even the next item of a loop counts as a reaction, and so does "
                "a parallel step after time.sleep or asyncio.sleep. "
            )
        reason += f"Give the failed step retries with job.step_with, or use {RETRY}"
        return AttemptEnd(keys, is_fatal=True, advice=reason)
    advice = None
    doubts = [it for it in later_steps if it.failure in retried] if is_strict else []
    warning = (
        _timed(doubts, answer.delayed) or _unproven(doubts) or _batched(doubts, answer.reached)
    )
    if not is_fatal and not culprits:
        advice = _advice(ledger, [it for it in failed if it not in retried])
    if reactions and ledger.strictness is Strictness.WARNING:
        failure, reaction = next(iter(reactions.items()))
        warning = (
            f"the step {failure.name!r} will run again, although {reaction!r} has begun after its "
            "failure, so the job may take both ways. With strict_steps=True, the failure is final"
        )
    return AttemptEnd(keys, is_fatal, advice, warning)


def judge_try(ledger: Ledger, step: Try, error: BaseException) -> TryEnd:
    """Decide for a step with retries that has raised this."""
    inner = [it for it in ledger.failed if it.is_inside(step)]
    if not inner:
        return TryEnd([])
    is_strict = ledger.strictness.is_strict
    candidates = _candidates(ledger, failures.causes(error, is_strict=is_strict))
    later_steps = list(_later_steps(ledger, candidates)) if is_strict else []
    retried = _without(candidates, set(_reactions(later_steps, ledger.strictness, None)))
    repeated = [it for it in inner if it in retried]
    doubts = [it for it in later_steps if it.failure in repeated]
    return TryEnd(repeated, _unproven(doubts) or _batched(doubts, None))


def passed_over(ledger: Ledger, reached: set[Ask]) -> list[Step]:
    """Return the stored steps that a failed run has skipped, although it has got a later result."""
    outcomes = (it.outcome for it in list(ledger.tries) if it.outcome)
    last = max((it.number for it in outcomes if it.failed_try is None), default=-1)
    earlier = (it for it in ledger.skipped() if it.number < last)
    return [it for it in earlier if Ask(it.name, it.failed_try or 0) not in reached]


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


def _later_steps(ledger: Ledger, candidates: set[Try]) -> Iterator[_LaterStep]:
    """Yield the steps that may be reactions to these failures."""

    def ask_of(step: Try) -> Ask:
        return Ask(step.name, first[step.name] if step in candidates else step.nth)

    begun = [it for it in ledger.tries if it.has_begun and it.role is not Role.IMPLIED]
    skipped = ledger.skipped()
    has_batches = ledger.strictness is Strictness.STRICT_TASK
    batches = Batches(ledger)
    # A rehearsal holds the first of the tries that would run again, so it reaches no later one.
    first = {it.name: it.nth for it in sorted(candidates, key=lambda it: -it.nth)}
    for failure in ledger.failed[:]:
        outcome = failure.outcome
        if failure not in candidates or failure.is_hidden or not outcome:
            continue
        batch = Batch(failure, batches)
        seen_in_loop: set[tuple[int, object]] = set()
        for step in begun:
            is_handler = failure in step.handles
            work = id(step.stack), step.function
            if work in seen_in_loop and step.asker == failure.asker and not is_handler:
                continue  # one sequel stands for all turns
            is_repetition = step.name == failure.name and step in candidates
            if is_repetition or not (evidence := _evidence(step, failure)):
                continue
            may_be_item = has_batches and outcome.kind == FAILURE and not is_handler
            item = batch.item_of(step) if may_be_item else None
            if item and step.asker == failure.asker:
                evidence = _Evidence.LATER_ITERATION
                seen_in_loop.add(work)
            within = _around(step, failure)
            first_ask = ask_of(item) if item else None
            yield _LaterStep(
                failure, ask_of(step), step.kind, evidence, step.races, within, first_ask
            )
            if evidence is _Evidence.CERTAIN:
                break
        else:
            earlier = skipped if failure.may_be_outside else []
            if ledger.strictness is Strictness.STRICT_QUEUE and not failure.is_new:
                earlier = [*earlier, *ledger.unreached_near(failure)]
            for stored in (it for it in earlier if it.number > outcome.number):
                ask = Ask(stored.name, stored.failed_try or 0)
                races = {it for it in failure.races if stored.name.startswith(f"{it}/")}
                yield _LaterStep(failure, ask, stored.kind, _Evidence.SKIPPED, races)


def _evidence(step: Try, failure: Try) -> _Evidence | None:
    # A task may ask for its next step before a cancellation has reached the last one.
    is_cancelled = failure.outcome is not None and failure.outcome.kind == CANCELLATION
    if failure in step.handles or (is_cancelled and step.asked < failure.ended < step.began):
        return _Evidence.CERTAIN
    if step.asked < failure.ended or not _is_in_view(step, failure):
        return None
    if step.asker == failure.asker:
        return _Evidence.CERTAIN if step.asker.is_owner else _Evidence.LIKELY
    return _Evidence.LIKELY if step.asker.is_owner else _Evidence.POSSIBLE


def _is_in_view(step: Try, failure: Try) -> bool:
    """Return whether a step counts by itself. Otherwise the step or race around either one does."""
    if not step.races <= failure.races:
        return False
    return bool(_around(step, failure)) or (step.may_be_outside and failure.may_be_outside)


def _around(step: Try, failure: Try) -> Try | None:
    outer = step.within
    if not outer or not failure.is_inside(outer):
        return None
    # A step that has succeeded repeats no inner one, so only a sibling's failure could run again.
    is_beside = outer.error is None and step.may_be_outside and failure.may_be_outside
    return None if is_beside else outer


def _reactions(
    later_steps: list[_LaterStep], strictness: Strictness, answer: Answer | None
) -> dict[Try, str]:
    """Return each failure that has a reaction, with the name of that step."""
    found: dict[Try, str] = {}
    reached = answer.reached if answer else None
    proven = answer.reached - answer.delayed if answer else set()
    for each in sorted(later_steps, key=lambda it: it.evidence.value):
        if strictness is Strictness.STRICT_QUEUE:
            is_reaction = (
                each.evidence is _Evidence.CERTAIN or bool(each.within) or each.step not in proven
            )
        elif each.is_in_batch(reached):
            is_reaction = False
        elif reached is None or each.within:
            is_reaction = each.evidence in (_Evidence.CERTAIN, _Evidence.LIKELY)
        else:
            is_reaction = each.evidence is _Evidence.CERTAIN or each.step not in reached
        if is_reaction:
            found.setdefault(each.failure, each.step.name)
    return found


def _timed(later_steps: list[_LaterStep], delayed: set[Ask]) -> str | None:
    """Return the warning for a failure that runs again, although a time-out may stand in for it."""
    for each in later_steps:
        if each.step in delayed and each.kind == STEP:
            return (
                f"the step {each.failure.name!r} will run again, although {each.step.name!r} has "
                "begun after its failure, and follows a sleep or a time-out. If it is a reaction, "
                "the job may take both ways: use job.timeout. For a pause, use job.sleep. "
                f"{REMEDY}"
            )
    return None


def _unproven(later_steps: Iterable[_LaterStep]) -> str | None:
    """Return the warning for inner failures that run again without a rehearsal."""
    for each in later_steps:
        if (
            each.within
            and not each.batch_item
            and (outer := each.failure.within)
            and each.kind == STEP
        ):
            return (
                f"the step {each.failure.name!r} will run again, although {each.step.name!r} has "
                "begun beside it after its failure. To let strict_steps check that this is no "
                f"reaction, move both out of the step {outer.name!r}. {REMEDY}"
            )
    return None


def _batched(later_steps: list[_LaterStep], reached: set[Ask] | None) -> str | None:
    """Return the warning for a failure that runs again, although its batch has gone on."""
    for each in later_steps:
        if each.is_in_batch(reached) and each.kind != SLEEP:
            return (
                f"the step {each.failure.name!r} will run again, since {each.step.name!r} looks "
                "like the next item of a batch. If it is a reaction to the failure, ask for it in "
                f"the except block, or the job may take both ways. {REMEDY}"
            )
    return None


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

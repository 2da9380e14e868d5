"""Decides which failed steps run again after a task has raised an exception.

Usually the queue forgets the failures that caused the exception, so the next attempt runs their
steps again. That is wrong if a later step has *reacted* to such a failure:

    try:
        job.step("ship", ship)
    except ConnectionError:
        job.step("refund", refund)
        raise

If `ship` ran again, the job could refund and ship. So in a strict task, a failure with a reaction
is *final*: the failure stays stored, and the job is dead if the task raises that failure. Any other
task runs the step again, and gets a warning.

The decision has four parts:

1. `_candidates` finds the failures that would run again.
2. `_later_steps` finds the steps that began after each candidate, with the `_Evidence` that the
   step is a reaction. A step in the failure's `except` block is certainly a reaction. A step in
   another thread may be unrelated.
3. For the uncertain steps of a strict task, `question` asks for a *trial replay* (see
   `trial_replay.py`). That replays the task while the failed steps are *held*, which means that
   they neither return nor raise. A step that the task still reaches is not a reaction.
4. `judge` combines the evidence with the answer of the trial replay.

A trial replay can't judge three kinds of steps: inner steps, because it calls no step's function;
later items of a batch (see `batches.py`), because they wait for the held item; and steps after a
pause, because the pause may be a time-out on the held step. A strict queue treats these steps as
reactions. A task that is strict only by its own option gets a warning instead.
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
    """Identifies one try of a step across runs: its name, and how often that name failed before."""

    name: str
    nth: int


class Question(NamedTuple):
    """What a trial replay must find out: whether certain steps begin without the failures."""

    held: set[StepKey]
    """The keys of the failures that the trial replay holds back.

    A step that is held back neither returns nor raises.
    """
    wanted: set[Ask]
    """The steps that may have begun only because of a failure.

    The trial replay ends once the task has reached them all.
    """
    races: set[str]
    """The names of the races that contain steps in `wanted`. The trial replay enters them."""
    concerns_earlier_run: bool
    """Whether an earlier run stored a step in `wanted` that the failed run did not reach."""


class Answer(NamedTuple):
    """The result of a trial replay."""

    reached: set[Ask]
    """The steps that the task asked for while the failures were still held back."""
    delayed: set[Ask]
    """The reached steps that followed a pause. The pause may be a time-out on a held step.

    A held step is a failed step that neither returns nor raises during the trial replay.
    """


class TryEnd(NamedTuple):
    """The decision after one try of a `job.step_with` step has failed."""

    repeated: list[Try]
    """The failed inner steps that run again in the next try."""
    warning: str | None = None


class AttemptEnd(NamedTuple):
    """The decision after a task has raised. The worker sends it to the queue with the exception."""

    retried: list[StepKey]
    """The keys of the stored failures that the queue forgets, so that their steps run again."""
    is_fatal: bool
    """Whether the job is dead at once, even if it has attempts left."""
    advice: str | None = None
    """A text that is appended to the job's error."""
    warning: str | None = None


class _Evidence(enum.Enum):
    """How strongly the run suggests that a later step reacts to a failure. Strongest first."""

    CERTAIN = enum.auto()
    """The step is in the failure's handler, or one function asked for both steps in sequence.

    That function is the task, the function of a step, or a branch of a race. A step that the task
    asked for while a cancellation was on its way to the failed step counts, too.
    """
    LIKELY = enum.auto()
    """The step comes from the child that got the failure, or from the parent of that child.

    A child is a thread or an asyncio task that the task, a step's function or a race branch
    started.
    """
    POSSIBLE = enum.auto()
    """The step comes from a child thread or asyncio task that did not get the failure."""
    LATER_ITERATION = enum.auto()
    """The step is in a later iteration of the loop that asked for the failed step."""
    SKIPPED = enum.auto()
    """An earlier run stored the step after the failure, and this run did not reach the step."""


class _LaterStep(NamedTuple):
    """A step that began after a failure, and so may be a reaction to that failure."""

    failure: Try
    step: Ask
    kind: str
    evidence: _Evidence
    races: set[str]
    within: Try | None = None
    """The outer step whose function contains both this step and the failure, if there is one."""
    batch_item: Ask | None = None
    """If this step looks like part of a later item of a batch: the first step of that item."""

    def is_in_batch(self, reached: set[Ask] | None) -> bool:
        """Return whether the step came after the failure only because its batch item had to wait.

        A batch runs the same code for several items, in a loop or under one lock.

        If the trial replay has reached the item's first step, the item did not wait for the failed
        step. Then the batch does not explain why this step came later.
        """
        return self.batch_item is not None and self.batch_item not in (reached or ())


def question(ledger: Ledger, error: BaseException) -> Question | None:
    """Return the question for a trial replay, or None if `judge` can decide without one."""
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
    """Decide which failed steps run again after the task has raised `error`."""
    may_be_final = ledger.strictness.is_strict
    causes = failures.causes(error, is_strict=may_be_final)
    candidates = _candidates(ledger, causes)
    later_steps = list(_later_steps(ledger, candidates))
    reactions = _reactions(later_steps, ledger.strictness, answer if may_be_final else None)
    retried = _without(candidates, set(reactions)) if may_be_final else candidates
    failed = [it for it in ledger.failed if it.outcome and it.outcome.failed_try is not None]
    keys = [it.outcome.key for it in failed if it in retried and it.outcome]
    is_fatal = any(isinstance(it, FatalJobError) for it in failures.leaves(error))
    culprits = [it for it in failed if id(it.error) in causes]
    final = [it for it in culprits if it in reactions] if may_be_final else []
    if final:
        # The task has raised a final failure: it stays stored, because a later step may depend on
        # it. Each further attempt would replay that failure and raise it again, so the job is dead
        # at once.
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
    doubts = [it for it in later_steps if it.failure in retried] if may_be_final else []
    warning = (
        _timed(doubts, answer.delayed) or _unproven(doubts) or _batched(doubts, answer.reached)
    )
    if not is_fatal and not culprits:
        advice = _advice(ledger, [it for it in failed if it not in retried])
    if reactions and not may_be_final:
        failure, reaction = next(iter(reactions.items()))
        warning = (
            f"the step {failure.name!r} will run again, although {reaction!r} has begun after its "
            "failure, so the job may have the effects of both steps. "
            "With strict_steps=True, the failure is final"
        )
    return AttemptEnd(keys, is_fatal, advice, warning)


def judge_try(ledger: Ledger, step: Try, error: BaseException) -> TryEnd:
    """Decide which failed inner steps run again after a `job.step_with` step has raised `error`."""
    inner = [it for it in ledger.failed if it.is_inside(step)]
    if not inner:
        return TryEnd([])
    may_be_final = ledger.strictness.is_strict
    candidates = _candidates(ledger, failures.causes(error, is_strict=may_be_final))
    later_steps = list(_later_steps(ledger, candidates)) if may_be_final else []
    retried = _without(candidates, set(_reactions(later_steps, ledger.strictness, None)))
    repeated = [it for it in inner if it in retried]
    doubts = [it for it in later_steps if it.failure in repeated]
    return TryEnd(repeated, _unproven(doubts) or _batched(doubts, None))


def passed_over(ledger: Ledger, reached: set[Ask]) -> list[Step]:
    """Return the stored steps that a failed run skipped, although it reached a later result.

    Steps that the trial replay has `reached` are left out: the run only raised before it got to
    them.
    """
    outcomes = (it.outcome for it in list(ledger.tries) if it.outcome)
    last = max((it.number for it in outcomes if it.failed_try is None), default=-1)
    earlier = (it for it in ledger.skipped() if it.number < last)
    return [it for it in earlier if Ask(it.name, it.failed_try or 0) not in reached]


def partial_copy(ledger: Ledger, error: BaseException) -> Step | None:
    """Return the stored failure whose incomplete copy has caused `error`, if there is one.

    Not all attributes of an exception can be stored. A task that uses a missing attribute of a
    replayed exception raises an error that the first run did not raise.
    """
    of_steps = {id(it.error) for it in ledger.failed}
    for each in ledger.failed:
        outcome = each.outcome
        if each.is_new or each.is_hidden or not (each.error and outcome):
            continue
        if outcome.kind == FAILURE and failures.lacks_part(outcome, each.error, error, of_steps):
            return outcome
    return None


def _candidates(ledger: Ledger, causes: set[int]) -> set[Try]:
    """Return the failures whose steps would run again, unless a later step has reacted to them.

    - The failures that caused the task's exception, including the failures of inner steps.
    - The cancellations of steps that ran at the same time as such a failure.
    - The earlier tries of these steps, if the task repeated a step with no other step in between.
    - Each failure of this run after which no step began.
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
    """Yield each step that may have begun because of a failure in `candidates`."""

    def ask_of(step: Try) -> Ask:
        return Ask(step.name, first[step.name] if step in candidates else step.nth)

    begun = [it for it in ledger.tries if it.has_begun and it.role is not Role.IMPLIED]
    skipped = ledger.skipped()
    has_batches = ledger.strictness is Strictness.STRICT_TASK
    batches = Batches(ledger)
    # If a step failed several times, a trial replay blocks at its first try in `candidates`, and
    # never reaches the later tries. So the first try stands for all tries of that name.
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
                # An earlier iteration of the loop has already yielded this same call.
                continue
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
    """Return how strongly `step` seems to react to `failure`, or None if it can't be a reaction.

    A step reacts to a failure if the task has asked for the step because of that failure.
    """
    # After `cancel()`, the task may ask for its next step before the cancellation has reached the
    # cancelled step. That next step still reacts to the cancellation.
    is_cancelled = failure.outcome is not None and failure.outcome.kind == CANCELLATION
    if failure in step.handles or (is_cancelled and step.asked < failure.ended < step.began):
        return _Evidence.CERTAIN
    if step.asked < failure.ended or not _is_in_view(step, failure):
        return None
    if step.asker == failure.asker:
        return _Evidence.CERTAIN if step.asker.is_owner else _Evidence.LIKELY
    return _Evidence.LIKELY if step.asker.is_owner else _Evidence.POSSIBLE


def _is_in_view(step: Try, failure: Try) -> bool:
    """Return whether a step is compared with a failure directly.

    That is not so if the two are in different outer steps, or if the step is in a race that does
    not contain the failure. The outer step or the race is then compared instead.
    """
    if not step.races <= failure.races:
        return False
    return bool(_around(step, failure)) or (step.may_be_outside and failure.may_be_outside)


def _around(step: Try, failure: Try) -> Try | None:
    """Return the outer step whose function contains both the step and the failure, if any."""
    outer = step.within
    if not outer or not failure.is_inside(outer):
        return None
    # A thread that the task has started with `threading.Thread` is only guessed to belong to the
    # outer step. If the outer step has succeeded, its real inner steps never run again. So the
    # failure matters only if the guess was wrong, and both steps are treated as being outside.
    is_beside = outer.error is None and step.may_be_outside and failure.may_be_outside
    return None if is_beside else outer


def _reactions(
    later_steps: list[_LaterStep], strictness: Strictness, answer: Answer | None
) -> dict[Try, str]:
    """Map each failure that has caused a later step to the name of that step."""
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
    """Return a warning if a retried failure is followed by a step that came after a pause.

    The pause may have been a time-out on the held step. Then the later step is a reaction after
    all.
    """
    for each in later_steps:
        if each.step in delayed and each.kind == STEP:
            return (
                f"the step {each.failure.name!r} will run again, although {each.step.name!r} has "
                "begun after its failure, and follows a sleep or a time-out. If the later step "
                "reacts to the failure, as a refund does, the job may have the effects of both "
                f"steps: use job.timeout. For a pause, use job.sleep. {REMEDY}"
            )
    return None


def _unproven(later_steps: Iterable[_LaterStep]) -> str | None:
    """Return a warning if a retried failure is followed by another step inside the same outer step.

    A trial replay calls no step's function, so it can't show that the later inner step is
    independent.
    """
    for each in later_steps:
        if (
            each.within
            and not each.batch_item
            and (outer := each.failure.within)
            and each.kind == STEP
        ):
            return (
                f"the step {each.failure.name!r} will run again, although {each.step.name!r} has "
                "begun in another thread or task after its failure. To let strict_steps check that "
                "the later step does not react to the failure, as a refund does, "
                f"move both out of the step {outer.name!r}. {REMEDY}"
            )
    return None


def _batched(later_steps: list[_LaterStep], reached: set[Ask] | None) -> str | None:
    """Return a warning if a retried failure is followed by a step that looks like a batch item.

    A batch runs the same code for several items, in a loop or under one lock.
    """
    for each in later_steps:
        if each.is_in_batch(reached) and each.kind != SLEEP:
            return (
                f"the step {each.failure.name!r} will run again, since {each.step.name!r} looks "
                "like the next item of a batch. If the later step reacts to the failure, as a "
                "refund does, move it into the except block. Otherwise the job may have the "
                f"effects of both steps. {REMEDY}"
            )
    return None


def _without(candidates: set[Try], final: set[Try]) -> set[Try]:
    """Return the candidates without the final failures and their earlier `job.step_with` tries.

    A failure is final if it stays stored, so that its step does not run again.
    """
    left = set(candidates)
    for each in final:
        left.discard(each)
        earlier = each.repeats
        while earlier and earlier.is_hidden:
            left.discard(earlier)
            earlier = earlier.repeats
    return left


def _advice(ledger: Ledger, kept: list[Try]) -> str | None:
    """Return advice for a task that may have raised because of a caught, still stored failure."""
    names = [it.name for it in kept if not it.is_hidden and not ledger.has_result(it.name)]
    if not names:
        return None
    return f"the failure of {names[0]!r} is stored. To run that step again, use {RETRY}"

"""How `RateLimiter` counts units when limits change, in seeded histories without a cluster."""

from __future__ import annotations

import copy
import random
from fractions import Fraction
from typing import NamedTuple

import pytest

import concoord
from concoord._host import waits
from concoord.exception import BlockingReturn, RateLimitedError
from concoord.object.ratelimiter import RateLimiter

SEEDS = range(200)
STEPS = 60


class Limit(NamedTuple):
    rate: int
    per: int
    burst: int


class Clock:
    """The log time. No timer fires."""

    ms = 0


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(concoord, "log_time", lambda: clock.ms / 1000)
    monkeypatch.setattr(concoord, "call_later", lambda *_: 0)
    monkeypatch.setattr(concoord, "cancel_later", lambda _: True)
    monkeypatch.setattr(concoord, "wake", lambda *_: True)
    return clock


def any_limit(rng: random.Random) -> Limit:
    return Limit(rng.randint(1, 200), rng.choice([1, 7, 60, 3600, 86400]), rng.randint(1, 100))


def higher(rng: random.Random, limit: Limit) -> Limit:
    """Return a limit that is at least as high in every respect."""
    rate = limit.rate + rng.choice([0, 1, limit.rate, 1000])
    return Limit(rate, rng.choice([limit.per, 1]), limit.burst + rng.choice([0, 0, 1, 50]))


def pause_ms(rng: random.Random, limit: Limit) -> int:
    return round(rng.choice([0, 0, 0.3, 1, 10]) * rng.random() * 1000 * limit.per / limit.rate)


def wait(limiter: RateLimiter, limit: Limit, cost: int) -> float:
    """Acquire without waiting. Return 0, or the seconds after which to try again."""
    try:
        limiter.acquire("", *limit, cost, 0, _concoord_command=None)
    except RateLimitedError as error:
        assert error.retry_after > 0  # noqa: PT017 - the refusal is optional
        return error.retry_after
    return 0


@pytest.mark.heavy
def test_higher_limit_grants_as_much_and_as_early_in_any_state(clock):
    refusals = 0
    for seed in SEEDS:
        rng, limiter = random.Random(seed), RateLimiter()
        for step in range(STEPS):
            low = any_limit(rng)
            high, cost = higher(rng, low), rng.randint(1, low.burst)
            clock.ms += pause_ms(rng, low)
            assert limiter.remaining("", *high) >= limiter.remaining("", *low), seed
            high_wait = wait(copy.deepcopy(limiter), high, cost)
            low_wait = wait(limiter, low, cost)
            # Each conversion rounds by less than a nanosecond.
            assert high_wait <= low_wait + 1e-6 if low_wait else high_wait == 0, seed
            refusals += low_wait > 0
            if low_wait and rng.random() < 0.05:
                command = waits.Command(waits.Client(1, 1), step, "acquire")
                with pytest.raises(BlockingReturn):
                    limiter.acquire("", *low, cost, _concoord_command=command)
    assert len(SEEDS) < refusals < len(SEEDS) * (STEPS - 1)


def test_all_that_one_limit_grants_is_granted_if_it_is_raised_in_between(clock):
    for seed in SEEDS:
        rng, constant, raised = random.Random(seed), RateLimiter(), RateLimiter()
        low = any_limit(rng)
        # As in a rolling deployment, processes with several limits take turns.
        limits = [low, higher(rng, low), higher(rng, low)]
        for _ in range(STEPS):
            clock.ms += pause_ms(rng, low)
            cost = rng.randint(1, low.burst)
            if not wait(constant, low, cost):
                assert not wait(raised, rng.choice(limits), cost), seed


def test_units_are_those_of_a_bucket_that_drains_at_the_higher_rate(clock):
    for seed in SEEDS:
        rng, limiter = random.Random(seed), RateLimiter()
        # Intervals that divide each other, so that nothing is rounded.
        limits = [Limit(2 ** rng.randint(0, 6), 1, rng.randint(1, 100)) for _ in range(3)]
        used, since_ms, rate = Fraction(0), clock.ms, 0
        for _ in range(STEPS):
            limit = rng.choice(limits)
            clock.ms += pause_ms(rng, limit)
            drain = max(rate, limit.rate)
            level = max(0, used - Fraction(drain * (clock.ms - since_ms), 1000))
            assert limiter.remaining("", *limit) == max(0, (limit.burst - level) // 1), seed
            cost, action = rng.randint(1, limit.burst), rng.random()
            if action < 0.05:
                limiter.reset("")
                used, rate = 0, 0
            elif action < 0.25:
                limiter.refund("", *limit, cost)
                used, since_ms, rate = max(0, level - cost), clock.ms, limit.rate
            else:
                excess = max(0, level + cost - limit.burst)
                assert wait(limiter, limit, cost) == pytest.approx(excess / drain), seed
                if not excess:
                    used, since_ms, rate = level + cost, clock.ms, limit.rate

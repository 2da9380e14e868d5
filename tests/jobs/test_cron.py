"""The due times of cron expressions, compared with a clock that is read at every step."""

from __future__ import annotations

import datetime
import functools
import itertools
import random
from zoneinfo import ZoneInfo

import cronsim
import pytest

from concoord._jobs.schedules.rules import StoredRule
from concoord.proxy.schedule import Schedule

MINUTE, HOUR, DAY = 60, 3600, 86400

ZONES = [
    ("Europe/Berlin", 2024),
    ("America/New_York", 2024),
    ("Europe/Dublin", 2024),  # its winter time is the exception
    ("Australia/Lord_Howe", 2024),  # by half an hour
    ("America/Santiago", 2024),  # at midnight, back into the previous day
    ("America/Havana", 2024),  # at midnight, within one day
    ("Pacific/Chatham", 2024),  # at 02:45
    ("Antarctica/Troll", 2024),  # by two hours
    ("Pacific/Apia", 2011),  # skips 30 December
]

EXPRESSIONS = [
    *("30 2 * * *", "0 0 * * *", "59 23 * * *", "15,45 0-3 * * *", "0 3 * * *", "30 1 * * 0"),
    *("0 * * * *", "*/20 * * * *", "0 */4 * * *", "0 */6 * * 0", "*/15 2 * * *", "30 * * * 6"),
    *("0 30 2 * * *", "20 10 0-2 * * *", "*/20 45 1,2,23 * * *", "40 */30 * * * *", "0 0 3 * * *"),
]


def rule_of(cron: str, zone: str = "UTC") -> StoredRule:
    return StoredRule.from_arguments(None, cron, zone, catch_up=True)


def following(cron: str, zone: str, after: str, count: int) -> list[str]:
    rule, times = rule_of(cron, zone), []
    time_ms = round(datetime.datetime.fromisoformat(after).timestamp() * 1000)
    for _ in range(count):
        time_ms = rule.after(time_ms)
        times.append(rule.to_datetime(time_ms).isoformat()[5:])
    return times


@functools.cache
def values(field: str, count: int) -> list[int]:
    """Parse the syntax that `EXPRESSIONS` use."""
    if field.startswith("*"):
        return list(range(0, count, int(field[2:] or 1)))
    ranges = [part.split("-") for part in field.split(",")]
    return [value for ends in ranges for value in range(int(ends[0]), int(ends[-1]) + 1)]


def model(cron: str, clock: list[tuple[int, datetime.datetime]]) -> list[int]:
    """Return the due times, from what the clocks show at each minute."""
    second, minute, hour, _, _, weekday = ["0", *cron.split()][-6:]

    def matches(local: datetime.datetime) -> bool:
        return (
            local.minute in values(minute, 60)
            and local.hour in values(hour, 24)
            and local.isoweekday() % 7 in values(weekday, 7)
        )

    due, latest = set(), clock[0][1]
    for timestamp, local in clock[1:]:
        if not (minute.startswith("*") or hour.startswith("*")):
            if local <= latest:
                continue
            while (latest := latest + datetime.timedelta(minutes=1)) < local:
                if matches(latest):
                    due.add(timestamp)
        if matches(local):
            due.update(timestamp + each for each in values(second, 60))
    return sorted(due)


def changes(zone: ZoneInfo, year: int) -> list[int]:
    """Return the hours of a year in which the clocks change."""
    start = round(datetime.datetime(year, 1, 1, tzinfo=datetime.UTC).timestamp())
    hours = range(start, start + 365 * DAY, HOUR)
    offsets = {hour: datetime.datetime.fromtimestamp(hour, zone).utcoffset() for hour in hours}
    return [a for a, b in itertools.pairwise(hours) if offsets[a] != offsets[b]]


@pytest.mark.parametrize(("name", "year"), ZONES)
@pytest.mark.long_after(2)
def test_due_times_around_each_change_of_the_clocks_are_those_of_the_model(name, year):
    zone, rng = ZoneInfo(name), random.Random(name)
    hours = changes(zone, year)
    assert len(hours) >= 2
    for change in hours:
        minutes = range(change - DAY - HOUR, change + 9 * DAY, MINUTE)
        shown = (datetime.datetime.fromtimestamp(each, zone) for each in minutes)
        clock = list(zip(minutes, (each.replace(tzinfo=None) for each in shown), strict=True))
        for cron in EXPRESSIONS:
            # Only a weekly job needs the whole clock.
            due = model(cron, clock[: 4 * 24 * 60] if cron.endswith("*") else clock)
            due_ms, rule = [each * 1000 for each in due], rule_of(cron, name)
            starts = [each for each in due_ms if each < (change + DAY) * 1000]
            starts += [each - 1 for each in starts]
            starts += [(change - DAY) * 1000]
            starts += [change * 1000 + rng.randint(-3 * HOUR, 4 * HOUR) * 999 for _ in range(40)]
            for start in starts:
                expected = next(each for each in due_ms if each > start)
                assert rule.after(start) == expected, (cron, rule.to_datetime(start))


def test_nightly_job_with_six_fields_runs_once_when_summer_time_begins_or_ends():
    berlin = functools.partial(following, "15 30 2 * * *", "Europe/Berlin", count=2)
    assert berlin("2027-03-28T00:00+01:00") == ["03-28T03:00:00+02:00", "03-29T02:30:15+02:00"]
    assert berlin("2027-10-31T00:00+02:00") == ["10-31T02:30:15+02:00", "11-01T02:30:15+01:00"]


def test_job_follows_clocks_that_change_by_half_an_hour_or_at_midnight():
    lord_howe = following("0 */4 * * *", "Australia/Lord_Howe", "2027-10-03T00:00+10:30", 1)
    assert lord_howe == ["10-03T04:00:00+11:00"]
    santiago = following("0 */6 * * 0", "America/Santiago", "2027-09-04T12:00-04:00", 1)
    assert santiago == ["09-05T06:00:00-03:00"]


@pytest.mark.parametrize(
    ("nickname", "due"),
    [
        ("@hourly", ["05-12T11:00", "05-12T12:00"]),
        ("@daily", ["05-13T00:00", "05-14T00:00"]),
        (" @Midnight\n", ["05-13T00:00", "05-14T00:00"]),
        ("@weekly", ["05-16T00:00", "05-23T00:00"]),
        ("@monthly", ["06-01T00:00", "07-01T00:00"]),
        ("@yearly", ["01-01T00:00", "01-01T00:00"]),
        ("@annually", ["01-01T00:00", "01-01T00:00"]),
    ],
)
def test_nickname_is_stored_as_the_five_fields_that_it_means(nickname, due):
    times = following(nickname, "Asia/Tokyo", "2027-05-12T10:20+09:00", 2)
    assert times == [f"{each}:00+09:00" for each in due]
    assert len(rule_of(nickname).cron.split()) == 5


@pytest.mark.parametrize(
    ("cron", "message"),
    [
        ("@reboot", "call the job when your program starts"),
        ("@every 5m", "the nicknames are @hourly, .* give every="),
        ("CRON_TZ=Asia/Tokyo 0 3 * * *", "give timezone='Asia/Tokyo'"),
        ("TZ=UTC @daily", "give timezone='UTC'"),
        ("", "five fields, or six"),
        ("0 0 3 * * * 2027", "five fields, or six"),
        ("60 0 3 * * *", "Bad second"),
        # The clocks skip this hour on the last Sunday of March.
        ("*/30 2 * 3 0L", "never due"),
    ],
)
def test_other_syntax_is_refused_with_advice_before_connecting(cron, message):
    with pytest.raises(ValueError, match=message):
        Schedule("127.0.0.1:1", cron=cron, timezone="Europe/Berlin")


@pytest.mark.parametrize(
    "cron",
    [
        *("0 0 L * *", "0 9 LW * *", "5 4 * * 5L", "5 4 * * MON#2", "0 0 29 2 *", "0 0 31 * *"),
        *("0 0 13 * FRI", "0 0 */2 * 1", "0 0 1-7 * */7", "7 7 * JAN,JUL SAT,SUN", "0 0 30 2,3 *"),
        *("10-40/15 5/7 * * *", "59 59 23 31 12 *", "*/7 * 3 1 * *"),
    ],
)
@pytest.mark.long_after(3)
def test_timetable_has_the_times_that_cronsim_lists(cron):
    start, rule = datetime.datetime(2027, 5, 12, tzinfo=datetime.UTC), rule_of(cron)
    expected = itertools.islice(cronsim.CronSim(cron, start), 150)
    times = [round(each.timestamp() * 1000) for each in (start, *expected)]
    assert [rule.after(each) for each in times[:-1]] == times[1:]
    for later in 2, 3, 11:
        assert rule.latest(times[1], times[later]) == times[later]
        assert rule.latest(times[1], times[later] - 1) == times[later - 1]

"""The runner of the examples notices each kind of difference."""

import re
from pathlib import Path

import manual_runner
import pytest
from support.processes import runs
from support.waiting import until

CORRECT = """\
This text is a comment.

=== file greet.py
print("hello", end=" ")
=== append greet.py
print("big world")
=== console
$ NAME=greet
$ python $NAME.py
hello ... world
$ (exit 3)
[exit 3]
$ echo started && sleep 600 &
started
=== until
$ echo again >>lines; wc -l <lines
3
=== pycon sum
>>> 1 + 1
2
"""


def test_correct_example_passes(tmp_path: Path) -> None:
    manual_runner.run(CORRECT, tmp_path)


@pytest.mark.parametrize(
    ("example", "message"),
    [
        ("=== console\n$ echo 100\n200\n", "200\nGot, with exit code 0:\n100"),
        ("=== console\n$ echo 1; echo 2\n1\n", "Got, with exit code 0:\n1\n2"),
        ("=== console\n$ echo a b\na...c\n", "Got, with exit code 0:\na b"),
        ("=== console\n$ echo True\n1\n", "Got, with exit code 0:\nTrue"),
        ("=== console\n$ false | cat\n...\n", "Got, with exit code 1"),
        ("=== console\n$ true\n[exit 14]\n", "Expected, with exit code 14"),
        ("=== console\n$ true &\nready\n", "ready\nGot"),
        ("=== until\n$ echo never\nready\n", "Got, with exit code 0:\nnever"),
        ("=== pycon\n>>> 1 + 1\n3\n", "Expected:\n    3\nGot:\n    2"),
        ("=== console\necho 1\n", "has no command"),
        ("=== shell\n$ true\n", "unknown section"),
        ("$ true\n", "has no section"),
    ],
)
def test_wrong_example_fails(
    example: str, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manual_runner, "WAIT_SECONDS", 0.1)
    with pytest.raises(AssertionError, match=re.escape(message)):
        manual_runner.run(example, tmp_path)


def test_no_command_outlives_its_example(tmp_path: Path) -> None:
    manual_runner.run("=== console\n$ sleep 600 &\n$ echo $! >pid\n", tmp_path)
    until(lambda: not runs(int((tmp_path / "work/pid").read_text())))


def test_addresses_become_those_of_loopback_and_other_numbers_stay() -> None:
    text = "-b 10.0.0.2:14000,localhost:14001 -p 14000 add 14000"
    replaced = "-b 127.0.0.2:50000,127.0.0.1:50001 -p 50000 add 14000"
    assert manual_runner.on_loopback(text, range(50000, 50010)) == replaced

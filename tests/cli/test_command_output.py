"""Commands print the texts of users so that these can't control a terminal."""

from __future__ import annotations

import json
import re
import subprocess
from typing import TYPE_CHECKING

import pytest
from support.dev import CONCOORD
from support.waiting import until

from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

TEXT = "\x1b[2J\r\x07\x7f\x9b\u202e\nFAKE"
ESCAPED = r"\u{1b}[2J\r\u{7}\u{7f}\u{9b}\u{202e}\nFAKE"

SOURCE = """
import os, sys

class Parrot:
    def echo(self, text): return text
    def fail(self, text): raise ValueError(text)
    def say(self, text): print(text, flush=True)
    def crash(self, text):
        print(text, file=sys.stderr, flush=True)
        os._exit(3)
"""


@pytest.fixture(scope="module")
def parrot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("parrot")
    (folder / "parrot.py").write_text(SOURCE)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        with Cluster(1, "parrot.Parrot") as cluster:
            yield cluster


def is_harmless(text: str) -> bool:
    return text.replace("\n", "").isprintable()


def run(*words: str, cwd: Path | None = None) -> tuple[str, str]:
    done = subprocess.run([*CONCOORD, *words], capture_output=True, check=False, cwd=cwd)
    output, errors = done.stdout.decode(), done.stderr.decode()
    assert is_harmless(output + errors), done
    return output, errors


def test_exception_is_printed_in_one_line(parrot: Cluster) -> None:
    _, errors = run("call", "fail", json.dumps([TEXT]), "-b", parrot.address)
    assert errors == f"concoord: ValueError: {ESCAPED}\n"
    _, errors = run("call", TEXT, "-b", parrot.address)
    assert (errors.count("\n"), "FAKE" in errors) == (1, True)


def test_json_is_escaped_and_keeps_its_value(parrot: Cluster) -> None:
    options = [json.dumps([TEXT]), "-b", parrot.address]
    assert json.loads(run("call", "echo", *options)[0]) == TEXT
    assert json.loads(run("call", "fail", *options, "--json")[0])["raised"]["args"] == [TEXT]


def test_name_of_an_object_stays_in_its_line(parrot: Cluster) -> None:
    boot = ["-b", parrot.address]
    run("call", "increment", "--class", "Counter", "--name", TEXT, *boot)
    assert ESCAPED in run("objects", *boot)[0]
    assert TEXT in [each["name"] for each in json.loads(run("objects", *boot, "--json")[0])]
    assert run("objects", "remove", "Counter", TEXT, *boot)[0].count("\n") == 1


def test_log_escapes_what_a_method_prints(parrot: Cluster) -> None:
    run("call", "say", json.dumps([TEXT]), "-b", parrot.address)
    until(lambda: "FAKE" in parrot.replicas[0].log)
    assert is_harmless(parrot.replicas[0].log)


def test_last_output_of_a_worker_starts_no_line_of_the_log(parrot: Cluster) -> None:
    run("call", "crash", json.dumps(["\0" + TEXT]), "-b", parrot.address)
    until(lambda: "its last output" in parrot.replicas[0].log)
    assert is_harmless(parrot.replicas[0].log)
    assert "\nFAKE" not in parrot.replicas[0].log


@pytest.mark.parametrize(
    "line",
    [
        "{}",
        "status --timeout {}",
        "status --{}",
        "status -b {}",
        "call echo --class {} -b BOOT",
        "objects list {} -b BOOT",
        "objects exists Counter {} -b BOOT",
        "objects show {} -b BOOT",
        "objects history {} -b BOOT",
        "jobs show {} {} -b BOOT",
        "key revoke {} -b BOOT",
    ],
)
def test_error_keeps_an_argument_in_its_line(parrot: Cluster, line: str) -> None:
    _, errors = run(*(it.format(TEXT) for it in line.replace("BOOT", parrot.address).split()))
    assert errors
    assert "\nFAKE" not in errors


@pytest.mark.cluster
@pytest.mark.parametrize("command", ["check", "object -o", "replica -a 127.0.0.1 -o"])
@pytest.mark.default_ports
def test_traceback_of_an_import_is_escaped_and_keeps_its_lines(
    tmp_path: Path, command: str
) -> None:
    (tmp_path / "broken.py").write_text(f"raise ValueError({TEXT!a})")
    _, errors = run(*command.split(), "broken.Broken", cwd=tmp_path)
    assert re.search(r"\n *ValueError: \\(u\{1b\}|x1b)\[2J", errors)

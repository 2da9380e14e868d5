"""Arguments and names on standard input give the clean result, or a message with the cause."""

import json
import subprocess

import pytest
from support.bank import Bank

ODD_NAMES = ["", " ", "a17 ", '"a17"', "a17\r", "two\nlines", "\ufeffa17", "\x1b[2J", "\\", "-x"]


@pytest.fixture(scope="module")
def bank(tmp_path_factory):
    with Bank(tmp_path_factory.mktemp("input") / "bank", interval=0) as bank:
        bank.open()
        for name in "a17", "Köln €5":
            bank[name].book(1)
        bank.ask("snapshot", "save", "backup")
        yield bank


def run(bank, given, *words):
    """Return the exit code and all output of a command that reads these bytes."""
    command = *bank.program, *words, "-b", bank.bootstrap
    process = bank.spawn("command", *command, stderr=subprocess.STDOUT)
    process.stdin.buffer.write(given)
    output, _ = process.communicate()
    return process.returncode, output


def restore(bank, given, *options):
    return run(bank, given, "objects", "restore", "Account", "--stdin", "--backup=backup", *options)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_call_reads_arguments_that_are_too_long_for_a_command_line(bank, encoding):
    value = "Köln €5" * 20_000
    given = json.dumps([value], indent=2, ensure_ascii=False).replace("\n", "\r\n")
    target = "--class=AtomicReference", f"--name={encoding}"
    assert run(bank, given.encode(encoding), "call", "set", "-", *target) == (0, "null\n")
    assert json.loads(bank.ask("call", "get", *target)) == value


@pytest.mark.parametrize(
    ("word", "given", "cause"),
    [
        ("-", '["Köln"]'.encode("cp1252"), "not valid UTF-8"),
        ("-", b"", "not valid JSON"),
        ("-", b"[1]\n[2]\n", "trailing characters at line 2"),
        ("-", b'{"by": 5, "by": 500}', 'the key "by" is given twice'),
        ("-", b'["five"]', "TypeError"),
        ("@by.json", b"", "write - <FILE"),
    ],
)
def test_call_with_bad_arguments_names_the_cause_and_does_not_run(bank, word, given, cause):
    code, output = run(bank, given, "call", "increment", word, "--class=Counter")
    assert (code, cause in output) == (2, True), output
    assert bank.ask("call", "get", "--class=Counter") == "0\n"


def test_restore_takes_the_names_that_the_list_prints(bank):
    for name in ODD_NAMES:
        bank[name].book(1)
    bank.ask("snapshot", "save", "whole")
    names = [it["name"] for it in bank.json("objects", "list", "Account")]
    printed = bank.ask("objects", "list", "Account", "--names")
    assert {"a17", "Köln €5"} < set(printed.splitlines())
    words = "objects", "restore", "Account", "--stdin", "--backup=whole", "--json"
    code, output = run(bank, printed.encode(), *words)
    results, _ = json.JSONDecoder().raw_decode(output)
    assert (code, [it["name"] for it in results]) == (0, names)


@pytest.mark.parametrize(
    ("given", "cause"),
    [
        (b"a17\nKoeln\n", '"Koeln" is not in the backup'),
        (b'"object_name"\n"a17"\n', '"object_name" is not in the backup'),
        (b"a17\na17 \n", "blanks around it"),
        (b"a17\na17\r\n", "save the list with LF"),
        ("a17\na17\n".encode("utf-8-sig"), "byte order mark"),
        ("a17\nKöln €5\n".encode("cp1252"), "UTF-8"),
        ("a17\n".encode("utf-16"), "UTF-8"),
        (b'a17\n"a17",5\n', "line 2 of standard input begins with a quote"),
    ],
)
def test_list_with_an_unknown_name_changes_nothing_and_names_the_cause(bank, given, cause):
    bank["a17"].book(1)
    before = bank["a17"].summary()
    code, output = restore(bank, given)
    assert (code in {2, 15}, cause in output) == (True, True), output
    assert bank["a17"].summary() == before


def test_dry_run_shows_the_known_objects_and_fails_for_the_others(bank):
    bank["a17"].book(1)
    code, output = restore(bank, b"a17\nnew\n", "--dry-run")
    assert (code, '"a17" would change' in output, "--skip-missing" in output) == (15, True, True)

"""All commands read the name of a class alike, and print what they quote as text."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from support.dev import CONCOORD

from concoord._host.code.class_names import classes_named
from concoord._host.code.load import LoadError, load_class
from concoord.testing import Cluster

SHOP = "class Shop:\n    class Inner: ...\n"
HOSTILE = "\x1b[2J\r\x9b\u202e\nFAKE"


@pytest.fixture
def folder(tmp_path, monkeypatch):
    for file in "shop.py", "lib/cart.py", "app/__init__.py", "app/till.py":
        (tmp_path / file).parent.mkdir(exist_ok=True)
        (tmp_path / file).write_text(SHOP)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delitem(sys.modules, "shop", raising=False)
    yield tmp_path
    sys.modules.pop("shop", None)


def run(*words, **variables):
    environment = {**os.environ, **variables}
    done = subprocess.run(
        [*CONCOORD, *words], capture_output=True, timeout=50, check=False, env=environment
    )
    return done.returncode, (done.stdout + done.stderr).decode()


@pytest.mark.parametrize(
    ("typed", "end"),
    [
        *[
            (typed, "write it as module.Class, here shop.Shop")
            for typed in (
                *("shop:Shop", "shop::Shop", "shop.py:Shop", "shop.py.Shop", ".shop.Shop"),
                *("./shop.py:Shop", "./shop.Shop", "{}/shop.py:Shop", " shop.Shop", "shop.Shop()"),
            )
        ],
        ("shop.py", "write it as module.Class, here shop.Class"),
        ("Jobs", "here concoord.object.jobs.Jobs"),
        ("app/till.py:Shop", "here app.till.Shop"),
        ("app\\till.Shop", "here app.till.Shop"),
        ("lib/cart.py:Shop", "here cart.Shop, and run the command in {}/lib"),
        ("my-shop:Shop", "Rename that file or folder, for example to my_shop"),
        ("01_shop.py:Shop", "Rename that file or folder, for example to shop"),
        ("global:Shop", "programs can't import 'global'. Rename that file or folder"),
        ("shop.Shop.Inner", "move shop.Shop.Inner to the top level of its file"),
        *[(typed, "write it as module.Class") for typed in ("", "/", "a.A,b.B", "Unknown")],
    ],
)
def test_error_has_the_name_that_is_meant(folder, typed, end):
    with pytest.raises(LoadError) as raised:
        load_class(typed.format(folder))
    assert str(raised.value).endswith(end.format(folder))


def test_error_names_what_was_imported(folder):
    (folder / "store").mkdir()
    for name, part in [
        ("shop.Till", f"it has Shop (imported from {folder}/shop.py)"),
        ("store.Shop", f"{folder}/store is only a folder"),
    ]:
        with pytest.raises(LoadError) as raised:
            load_class(name)
        assert part in str(raised.value)
    del sys.modules["store"]


@pytest.mark.long
def test_each_command_gives_the_same_advice(folder):
    with Cluster(1) as cluster:
        commands = [["check"], ["object", "-o"], ["dev"], ["upgrade", "-b", cluster.address]]
        for command in [*commands, ["replica", "-a", cluster.replicas[0].host, "-o"]]:
            code, output = run(*command, "shop:Shop")
            assert (code, "module.Class, here shop.Shop" in output) == (4, True), output
    assert run("worker", "./app/till.py:jobs") == (
        2,
        "concoord: write './app/till.py:jobs' as module:variable, here app.till:jobs\n",
    )


@pytest.mark.parametrize("start", [b"\xef\xbb\xbf", b"# a\r", b"# a\r\n", b"# \xe9\n"])
def test_short_name_is_found_however_the_file_was_saved(folder, start):
    (folder / "till.py").write_bytes(start + b"class Till: ...")
    assert classes_named("Till") == ["till.Till"]


@pytest.mark.parametrize(
    ("command", "source"),
    [
        (["check", "bad.Bad"], f"raise ValueError({HOSTILE!r})"),
        (["check", "bad.Bad"], f"class Bad:\n def __init__(self): raise ValueError({HOSTILE!r})"),
        (["object", "-o", "bad.Bad"], f"raise ValueError({HOSTILE!r})"),
        (["worker", "bad:jobs"], f"raise ValueError({HOSTILE!r})"),
    ],
)
def test_quoted_text_can_neither_control_a_terminal_nor_begin_a_line(folder, command, source):
    (folder / "bad.py").write_text(source)
    _, output = run(*command)
    assert r"\x1b[2J\r\x9b\u202e" in output
    assert output.replace("\n", "").isprintable()
    assert "\nFAKE" not in output


def test_names_are_printed_whatever_the_encoding_of_the_output(folder):
    (folder / "shopé.py").write_text(SHOP)
    found = run("check", "shopé.Shop", PYTHONIOENCODING="ascii")
    assert found == (0, "No problems found in shop\\xe9.Shop.\n")

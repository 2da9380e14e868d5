"""The place of `concoord.open` and of `-b`, as people type it."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.folders import OPEN
from support.responder import Responder

import concoord
from concoord._base.place import folder_in
from concoord.exception import BootstrapError, FolderError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.folders import Project


class Account: ...


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> Iterator[Responder]:
    """The only name server that the test asks. It can give addresses to `cluster.db`."""
    with Responder("cluster.db") as responder:
        monkeypatch.setenv("CONCOORD_DNS", responder.address)
        yield responder


@pytest.mark.parametrize("form", ["{}\n", "{}\r\n", " {} ", '"{}"\n'])
def test_path_with_quotes_or_blanks_is_refused_even_if_it_exists(tmp_path, monkeypatch, form):
    monkeypatch.chdir(tmp_path)
    typed = form.format("./data")
    Path(typed).mkdir(parents=True)
    for place in typed, Path(form.format("data")):
        with pytest.raises(ValueError, match="remove them"):
            folder_in(place)
    assert folder_in(f"./{typed}/") == f"./{typed}/"
    assert folder_in(form.format("host:14000")) is None


def test_unknown_home_folder_is_refused(project: Project) -> None:
    advice = "the home folder ~no-such-user is unknown"
    with pytest.raises(FolderError, match=advice):
        concoord.open("~no-such-user/data")
    assert advice in project.command("restore", "saved", "-b", "~no-such-user/data").stderr


def test_database_in_memory_gets_advice_about_folders() -> None:
    with pytest.raises(BootstrapError, match=r"write '\./data'"):
        concoord.open(":memory:")


def test_name_of_a_database_file_is_refused_unless_a_host_has_it(dns: Responder) -> None:
    with pytest.raises(BootstrapError, match=r"write '\./shop\.db'"):
        concoord.open("shop.db")
    concoord.open("shop.db:14000").close()
    dns.set_replicas(["127.0.0.1:1"])
    concoord.open("cluster.db", Account).close()


@pytest.mark.usefixtures("dns")
def test_other_unknown_name_gets_a_notice_since_its_host_may_start_later(capsys) -> None:
    concoord.open("shop", Account).close()
    assert "For a folder, write './shop'" in capsys.readouterr().err


def test_address_with_a_slash_is_not_taken_for_a_folder() -> None:
    with pytest.raises(BootstrapError, match="is not an address"):
        concoord.open("127.0.0.1:1/")


@pytest.mark.long
@pytest.mark.usefixtures("dns")
def test_program_and_commands_find_the_same_folder(project: Project) -> None:
    project.output(OPEN + "cart.add(1)")
    with project.running(OPEN) as program:
        assert program.ask("cart.show()") == "[1]"
        for spelling in ["-b", "./data"], ["-b./data"], ["--boot=./data/"]:
            assert "ada" in project.command("objects", *spelling).stdout
    for typed, code, advice in [
        (" ./data\r\n", 2, "remove them"),
        ("data", 5, "write './data'"),
        ("data/", 2, "write './data/'"),
        ("./missing", 2, "does not exist"),
        (".", 2, "has no data"),
    ]:
        done = project.command("objects", "-b", typed)
        assert done.returncode == code
        assert advice in done.stderr
    assert sorted(it.name for it in project.folder.iterdir()) == ["data", "shop.py"]

"""Upgrades that rename value classes and exceptions, or add the class of a stored stand-in."""

import importlib
import json
import sys

import pytest
from support.cluster import DURABLE, NEVER_ALONE, Cluster

import concoord

VALUES = """
import dataclasses, enum, typing
import pydantic

class Draft(pydantic.BaseModel):
    title: str

class Place(typing.NamedTuple):
    x: int

@dataclasses.dataclass(frozen=True)
class Author:
    class Rank(enum.Enum):
        NEW = 1
    name: str
    rank: Rank = Rank.NEW

class TakenError(Exception):
    pass

def samples():
    return [Draft(title="t"), Place(1), {Author("ann"): 1}]
"""

HOSTED = """
import concoord
import {module} as values

class Desk:
    def __init__(self):
        self.kept = []
        self.items = concoord.SortedDict()

    def keep(self, value):
        self.kept.append(value)
        self.items[len(self.items)] = value

    def has(self, author: values.Author):
        return any(author in it for it in self.kept)

    def all(self):
        return self.kept

    def modules(self):
        parts = [it for each in (*self.kept, *self.items.values()) for it in each]
        parts = [next(iter(it)) if type(it) is dict else it for it in parts]
        return sorted({{type(it).__module__ for it in parts}})

    def fail(self):
        raise values.TakenError("taken")
"""


class Desks(Cluster):
    def write(self, module):
        for old in "old_values", "new_values":
            (self.folder / f"{old}.py").unlink(missing_ok=True)
        (self.folder / f"{module}.py").write_text(VALUES)
        (self.folder / "desk.py").write_text(HOSTED.format(module=module))

    def refusal(self, *words):
        done = self.run("upgrade", *words, "-b", self.bootstrap)
        assert done.returncode
        return done.stderr

    def desk(self):
        return self.enter_context(concoord.connect(self.bootstrap))


@pytest.fixture
def desks(tmp_path):
    with Desks(tmp_path, DURABLE, NEVER_ALONE) as desks:
        desks.write("old_values")
        desks.start("desk.Desk")
        yield desks


@pytest.fixture
def client_with(tmp_path, monkeypatch):
    """Return a function that imports the old or the new module here, and unloads the other one."""
    folder = tmp_path / "client"
    folder.mkdir()
    monkeypatch.syspath_prepend(folder)
    names = "old_values", "new_values"
    for name in names:
        (folder / f"{name}.py").write_text(VALUES)

    def forget():
        for name in names:
            sys.modules.pop(name, None)

    def only(name):
        forget()
        return importlib.import_module(name)

    yield only
    forget()


@pytest.mark.long
def test_clients_with_old_code_go_on_after_a_rename(desks, client_with):
    old = client_with("old_values")
    desk = desks.desk()
    desk.keep(old.samples())
    desks.write("new_values")
    assert "--rename 'old_values.*=" in desks.refusal("desk.Desk")
    assert "can't be renamed" in desks.refusal("--rename", "old_values.Draft=new_values.Draught")
    result = json.loads(desks.ask("upgrade", "--rename", "old_values.*=new_values.*", "--json"))
    assert result["renamed"]["old_values.TakenError"] == "new_values.TakenError"
    assert "nothing to change" in desks.ask("upgrade", "--rename", "old_values.*=new_values.*")

    # The former names must survive a further upgrade and a restart.
    with (desks.folder / "desk.py").open("a") as file:
        file.write("# edited\n")
    desks.ask("upgrade", "desk.Desk")
    desks.restart()
    desk.keep(old.samples())
    assert desk.modules() == ["new_values"]
    assert desk.all() == [old.samples()] * 2
    with pytest.raises(old.TakenError) as raised:
        desk.fail()
    assert vars(raised.value) == {}
    new = client_with("new_values")
    assert desk.all() == [new.samples()] * 2

    desks.ask("upgrade", "--remove", "old_values.TakenError")
    client_with("old_values")
    with pytest.raises(concoord.exception.RemoteError):
        desk.fail()


@pytest.mark.long
def test_rollback_gives_values_their_names_back(desks, client_with):
    desks.desk().keep(client_with("old_values").samples())
    desks.write("new_values")
    desks.ask("upgrade", "--rename", "old_values.*=new_values.*")
    desks.ask("upgrade", "--rollback")
    assert desks.desk().modules() == ["old_values"]


def test_upgrade_revives_the_stand_ins_whose_class_it_brings(desks, client_with):
    new = client_with("new_values")
    desk = desks.desk()
    with pytest.warns(concoord.exception.ConcoordWarning):
        desk.keep(new.samples())
    assert desk.modules() == ["concoord.standin"]
    desks.write("new_values")
    desks.ask("upgrade", "desk.Desk")
    assert desk.modules() == ["new_values"]
    assert desk.all() == [new.samples()]


def test_rename_alone_revives_stand_ins(desks, client_with):
    desk = desks.desk()
    with pytest.warns(concoord.exception.ConcoordWarning):
        desk.keep(client_with("new_values").samples()[:1])
    desks.ask("upgrade", "--rename", "new_values.Draft=old_values.Draft")
    assert desk.modules() == ["old_values"]


def test_rename_lets_an_annotated_parameter_take_a_stored_stand_in(desks, client_with):
    desk = desks.desk()
    author = client_with("new_values").Author("ann")
    with pytest.warns(concoord.exception.ConcoordWarning):
        desk.keep([author])
    with pytest.raises(TypeError, match=r"a stand-in for new_values\.Author"):
        desk.has(author)
    desks.ask("upgrade", "--rename", "new_values.Author=old_values.Author")
    assert desk.has(author)

"""Upgrades that add constant attributes by themselves, or run `concoord.migration` methods."""

import sys

import pytest
from support.cluster import DURABLE, Cluster

import concoord
from concoord._host.migration.constants import constants_of

SOURCE = """
import concoord

class Page:
    def __init__(self{parameters}):
        self.log = []
        {attributes}

    def state(self):
        return vars(self)

    def touch(self):
        self.log.append("touched")
{methods}
"""


def numbered(number, line=None):
    line = line or f"self.log.append({number})"
    return f"\n    @concoord.migration({number})\n    def to_{number}(self):\n        {line}\n"


class Wiki(Cluster):
    def write(self, *methods, attributes="pass"):
        source = SOURCE.format(parameters="", attributes=attributes, methods="".join(methods))
        (self.folder / "wiki.py").write_text(source)

    def upgrade(self, *methods, code=0, **edits):
        self.write(*methods, **edits)
        return self.outcome("upgrade", "wiki.Page", code=code)

    def outcome(self, *words, code=0):
        done = self.run(*words, "-b", self.bootstrap)
        assert done.returncode == code, done
        return done.stdout + done.stderr

    def state(self, name):
        return self.call(name, "state")

    def call(self, name, method):
        return eval(self.ask("call", "--class=Page", f"--name={name}", method))


@pytest.fixture
def wiki(tmp_path):
    with Wiki(tmp_path, DURABLE, size=1) as wiki:
        wiki.write(attributes="self.count = 0")
        wiki.serve([0], "-o", "wiki.Page")
        wiki.state("")
        wiki.state("old")
        yield wiki


def test_old_objects_get_new_constants_after_the_migrations(wiki):
    attributes = "self.count, self.views = 0, -1; self.tags = []; self.title = ''"
    own_title = numbered(1, "self.title = 'none' if not hasattr(self, 'views') else 'early'")
    output = wiki.upgrade(own_title, attributes=attributes)
    assert "views = -1, tags = [], title = ''" in output
    assert wiki.state("old") == {"log": [], "count": 0, "title": "none", "views": -1, "tags": []}


@pytest.mark.long
def test_attribute_that_may_be_a_renamed_one_needs_a_migration(wiki):
    renamed = "self.total = 0; self.views = 0"
    in_helper = "\n    def reset(self):\n        self.count = 0"
    wiki.upgrade(in_helper, attributes="self.reset()")
    assert "have 'count', which the class no longer" in wiki.upgrade(attributes=renamed, code=8)
    wiki.upgrade(numbered(1, "self.total = vars(self).pop('count') + 5"), attributes=renamed)
    assert wiki.state("old") == {"log": [], "total": 5, "views": 0}


@pytest.mark.long
def test_each_migration_runs_once_for_each_object_in_order(wiki):
    wiki.upgrade(numbered(20), numbered(10))
    wiki.state("middle")
    assert "No object needed" in wiki.upgrade(numbered(20), numbered(10), "\n    # an edit")
    assert "higher number" in wiki.upgrade(numbered(15), numbered(20), code=8)
    assert "lost its migration 20" in wiki.upgrade(numbered(10), code=8)
    wiki.kill(0)
    wiki.serve([0])
    assert "the new migration 30" in wiki.upgrade(numbered(10), numbered(20), numbered(30))
    logs = [wiki.state(it)["log"] for it in ("old", "middle", "new", "")]
    assert logs == [[10, 20, 30], [30], [], [10, 20, 30]]
    assert wiki.run("call", "--class=Page", "to_30", "-b", wiki.bootstrap).returncode != 0


@pytest.mark.long
def test_object_from_an_older_backup_gets_the_migrations_that_it_lacks(wiki):
    wiki.upgrade(numbered(1))
    wiki.ask("snapshot", "save", "backup")
    wiki.upgrade(numbered(1), numbered(2))
    wiki.upgrade(numbered(1), numbered(2), numbered(3), attributes="self.count = self.views = 0")
    wiki.ask("call", "--class=Page", "--name=old", "touch")
    wiki.outcome("objects", "restore", "Page", "old", "--backup=backup")
    assert wiki.state("old") == {"log": [1, 2, 3], "count": 0, "views": 0}
    wiki.upgrade(numbered(3), numbered(4))
    assert wiki.state("old")["log"] == [1, 2, 3, 4]


@pytest.mark.long
def test_rollback_keeps_the_numbers_of_the_objects(wiki):
    wiki.upgrade(numbered(1))
    wiki.upgrade(numbered(1), "\n    # an edit")
    wiki.outcome("upgrade", "--rollback")
    wiki.upgrade(numbered(1), numbered(2))
    assert "has the migration 2" in wiki.outcome("upgrade", "--rollback", code=8)
    wiki.outcome("upgrade", "--rollback", "--force")
    wiki.state("between")
    wiki.outcome("upgrade", "wiki.Page", "--force")
    assert [wiki.state(it)["log"] for it in ("old", "between")] == [[1, 2], [2]]


@pytest.mark.long
def test_migration_that_has_run_is_remembered_through_a_rollback(wiki):
    other = numbered(5, "self.count += 1")
    wiki.upgrade(numbered(5))
    wiki.outcome("upgrade", "--rollback", "--force")
    wiki.kill(0)
    wiki.serve([0])
    wiki.upgrade("\n    # an edit")
    assert "another body before it was rolled back" in wiki.upgrade(other, code=8)
    assert "would be refused" in wiki.outcome("upgrade", "wiki.Page", "--dry-run")
    assert "have had migration 5" in wiki.upgrade(numbered(3), code=8)
    wiki.upgrade(numbered(5, "pass"), numbered(6))
    assert wiki.state("old")["log"] == [5, 6]


@pytest.mark.long
def test_number_of_a_migration_keeps_its_name_or_its_body(tmp_path):
    def renamed(method):
        return method.replace("to_1", "other")

    edited = numbered(1, "self.log.clear()")
    reformatted = numbered(1, '"A docstring."; self.log.append( 1 )  # a comment')
    with Wiki(tmp_path, DURABLE, size=1) as wiki:
        # The first code of a cluster has no notes, so its migrations are read from its source.
        wiki.write(numbered(1))
        wiki.serve([0], "-o", "wiki.Page")
        assert "have run to_1 under that number" in wiki.upgrade(renamed(edited), code=8)
        assert "Warning" not in wiki.upgrade(renamed(reformatted))
        assert "its new text will not run" in wiki.upgrade(renamed(edited))
        assert "Warning" not in wiki.upgrade(renamed(edited), "\n    # an edit")
        source = (tmp_path / "wiki.py").read_text().replace("Page", "Sheet")
        (tmp_path / "wiki.py").write_text(source.replace("other", "third").replace("clear", "pop"))
        refused = wiki.outcome("upgrade", "--rename", "wiki.Page=Sheet", code=8)
        assert "have run to_1 under that number" in refused


def test_first_object_of_a_new_cluster_has_the_highest_number(tmp_path):
    with Wiki(tmp_path, DURABLE, size=1) as wiki:
        wiki.write(numbered(1))
        wiki.serve([0], "-o", "wiki.Page")
        assert wiki.state("")["log"] == []
        wiki.upgrade(numbered(1), numbered(2))
        assert wiki.state("")["log"] == [2]


def test_mistakes_in_the_use_of_the_decorator_are_refused():
    with pytest.raises(TypeError, match="needs a number"):
        concoord.migration(print)
    with pytest.raises(ValueError, match="from 1"):
        concoord.migration(0)
    with pytest.raises(TypeError, match="in the body of a class"):
        concoord.migration(1)(numbered)
    with pytest.raises(TypeError, match="both migration 1"):
        exec(SOURCE.format(parameters="", attributes="", methods=numbered(1) * 2), {})


HEAD = """
import collections, decimal, enum, uuid
LIMIT = 5
SHARED = []
Color = enum.Enum("Color", "RED")
"""
CONSTANTS = {
    "self.x: int = 2 * LIMIT": 10,
    "self.x = (None, 'a')": (None, "a"),
    "self.y, self.x = name, {}": {},
    "self.x = set()": set(),
    "self.x = collections.defaultdict(list)": {},
    "self.x = decimal.Decimal('0.5')": 0.5,
    "self.x = Color.RED.value": 1,
}
OTHERS = [
    "self.x = name",
    "LIMIT = name; self.x = LIMIT",
    "self.x = SHARED",
    "self.x = uuid.uuid4()",
    "self.x = list(name)",
    "self.x = self.y = []",
    "self.x = []; self.x.append(name)",
    "self.x = 0; self.fill()",
    "self.x = 0; print(self)",
    "self.x = 0; super().fill()",
    "self.x = 0; self.__dict__.update(name)",
    "if name: self.x = 0",
    "if name: return\n        self.x = 0",
]


@pytest.mark.parametrize("line", [*CONSTANTS, *OTHERS])
def test_only_a_value_that_all_new_objects_have_is_a_constant(tmp_path, monkeypatch, line):
    fill = "\n    def fill(self): self.count()\n    def count(self): self.x += 1"
    source = SOURCE.format(parameters=", name", attributes=line, methods=fill)
    (tmp_path / "edited.py").write_text(HEAD + source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "edited", raising=False)
    found = constants_of(__import__("edited").Page)
    assert ("x" in found) == (line in CONSTANTS)
    if line in CONSTANTS:
        assert found["x"].create() == CONSTANTS[line]

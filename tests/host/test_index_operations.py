"""Indexes and items through upgrades, joins, backups, exports and quotas."""

import json

import pytest
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.paths import CLASSES

import concoord
from concoord.exception import QuotaError

SOURCE = (CLASSES / "forum.py").read_text()


class Forum(Cluster):
    def get(self, cls, name=""):
        return self.enter_context(concoord.connect(self.bootstrap, cls=f"forum.{cls}", name=name))

    def upgrade(self, edits, *words):
        """Return the error, if it fails."""
        source = SOURCE
        for old, new in edits.items():
            assert old in source
            source = source.replace(old, new)
        (self.folder / "forum.py").write_text(source)
        done = self.run("upgrade", *words or ["forum.Topic"], "-b", self.bootstrap)
        return done.stderr if done.returncode else None

    def names(self, *search):
        return [it["name"] for it in json.loads(self.ask("objects", "find", *search, "--json"))]


@pytest.fixture
def forum(tmp_path):
    (tmp_path / "forum.py").write_text(SOURCE)
    with Forum(tmp_path, DURABLE, NEVER_ALONE) as forum:
        forum.start("forum.Topic")
        for name, age in {"ann": 30, "bob": 20, "cy": 30}.items():
            concoord.create(forum.get("User", name), f"{name}@x", age)
        forum.get("Topic").post("hi", 1500)
        yield forum


@pytest.mark.long
def test_upgrade_builds_an_index_or_names_the_duplicates(forum):
    edit = {
        "    by_role =": '    by_age = concoord.Index("profile.age", unique=True)\n    by_role ='
    }
    assert "User.by_age: 'ann', 'cy'" in forum.upgrade(edit)
    concoord.remove(forum.get("User", "cy"))
    assert forum.upgrade(edit) is None
    assert forum.names("User.by_age") == ["bob", "ann"]
    new_attribute = {
        "self.email, self.profile": "self.city = email.upper()\n        self.email, self.profile"
    }
    assert "lack the attribute 'city'" in forum.upgrade(new_attribute)


@pytest.mark.long
def test_items_migrate_by_name_into_a_renamed_class(forum):
    edits = {"    seen: bool = False": "    likes: int = 5"}
    assert "in __concoord_migrate_item__" in forum.upgrade(edits)
    edits["class Topic:"] = """class Thread:
    def __concoord_migrate__(self):
        self.value = len(self.messages)

    @staticmethod
    def __concoord_migrate_item__(attribute, key, message):
        message.text = f"{attribute} {key}"
        del message.seen
"""
    assert forum.upgrade(edits, "--rename", "forum.Topic=forum.Thread") is None
    assert forum.get("Thread").latest(1) == [("messages 1500", 5)]
    assert forum.names("Thread.by_value", "1501") == [""]


def test_new_replica_and_restored_cluster_have_items_and_indexes(forum, tmp_path):
    forum.start("forum.Topic")
    forum.get("Topic").post("last")
    forum.compare()
    forum.ask("snapshot", "save", "backup")
    with Forum(tmp_path) as restored:
        restored.restore(tmp_path / "backup", None, tmp_path)
        assert restored.get("Topic").latest() == [("last", False), ("hi", False)]
        assert restored.names("User.by_role") == ["bob", "ann", "cy"]


def test_export_and_state_show_items(forum):
    forum.get("Topic", "dropped").post("x", 3000)
    forum.get("Topic", "dropped").forget()
    lines = [json.loads(it) for it in forum.ask("export", "Topic").splitlines()]
    items = [it for it in lines if it["type"] == "item"]
    assert [(it["attribute"], it["key"]) for it in items] == [("messages", n) for n in range(1501)]
    assert items[0]["value"]["text"] == "welcome"
    for offset in 100, 1400:
        words = "--state", "--json", "--path=messages", f"--offset={offset}"
        node = json.loads(forum.ask("objects", "show", "Topic", *words))
        assert [int(it["key"]) for it in node["children"]] == list(range(offset, node["next"]))
    assert "welcome" in forum.ask("objects", "show", "Topic", "--state", "--path=messages.0.text")
    for key in "1501", "word":
        words = "--state", f"--path=messages.{key}", "-b", forum.bootstrap
        missing = forum.run("objects", "show", "Topic", *words)
        assert missing.returncode != 0
        assert "TypeError" not in missing.stderr
    with pytest.raises(TypeError, match="stays in its object"):
        forum.get("Topic").whole()


@pytest.mark.parametrize("drop", [concoord.remove, lambda it: it.__concoordinit__()])
def test_items_count_towards_the_quota_until_they_are_dropped(forum, drop):
    def is_taken(topic, count):
        try:
            topic.post("x" * 2000, count)
        except QuotaError:
            return False
        return True

    large, other = forum.get("Topic", "large"), forum.get("Topic", "other")
    forum.ask("quota", "--quota", "8MiB")
    forum.until(lambda: not is_taken(large, 500))
    drop(large)
    forum.until(lambda: is_taken(other, 0))


@pytest.mark.long
def test_method_that_crashes_in_a_search_is_the_culprit(forum):
    assert (
        forum.upgrade(
            {"return self.email, self.changes": "os._exit(1)", "import enum": "import enum, os"}
        )
        is None
    )
    for _ in range(3):
        assert forum.run(
            "objects", "find", "User.by_email", "--call=summary", "-b", forum.bootstrap
        ).returncode
    assert "User.summary" in forum.ask("calls", "list")
    assert forum.names("User.by_email") == ["ann", "bob", "cy"]

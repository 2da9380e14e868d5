"""A short name means the user's class in commands, routes and tokens, and not a built-in one."""

import json
import re

import pytest
from support.cluster import Cluster
from support.dev import Api

import concoord
from concoord.exception import AccessDeniedError
from concoord.proxy import Event, Lock

BUILT_IN = "concoord.object.event.Event"
EITHER = f"write planner.Event or {BUILT_IN}"

PLANNER = """
import concoord

class Event:
    by_title = concoord.Index("title")

    def __init__(self):
        self.title = ""

    def rename(self, title: str):
        self.title = title
        return title

class Lock: ...

class Room:
    def enter(self): ...
"""


@pytest.fixture(scope="module")
def planner(tmp_path_factory):
    """Both classes `Event` have an object `party`. The user's classes come by an upgrade."""
    folder = tmp_path_factory.mktemp("planner")
    (folder / "planner.py").write_text(PLANNER)
    (folder / "inn.py").write_text("class Room: ...")
    with Cluster(folder) as cluster:
        cluster.start("inn.Room")
        added = "planner.Event", "planner.Lock", "planner.Room"
        (folder / "notes").write_text(
            cluster.run("upgrade", *added, "-b", cluster.bootstrap).stderr
        )
        cluster.ask("call", "rename", '["Party"]', "--class=planner.Event", "--name=party")
        with Event(address(cluster, "key"), name="party") as event:
            event.set()
        cluster.ask("snapshot", "save", "backup")
        yield cluster


def address(cluster, key):
    return f"{cluster.bootstrap}?key={cluster.folder / key}"


def refusal(cluster, *words):
    done = cluster.run(*words, "-b", cluster.bootstrap)
    assert done.returncode == 8, done
    return done.stderr


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ('call rename ["Party"] --class Event --name party', "Party"),
        ("objects list Event", "planner.Event  party"),
        ("objects show Event party --state", "Party"),
        ("objects show Event party --state --backup backup", "Party"),
        ("objects exists Event party", 'planner.Event "party" exists'),
        ("objects find Event --fields title", "Party"),
        ("objects find Event.by_title Party", "party"),
        ("objects edit Event party title=Party", "Party"),
        ("objects history Event", 'planner.Event "party"  rename'),
        ("export Event", "Party"),
        ("calls unblock Event.rename", "planner.Event.rename"),
        ("timers list Event", "CLASS"),
        (f"call is_set --class {BUILT_IN} --name party", "true"),
        (f"objects list {BUILT_IN}", f"{BUILT_IN}  party"),
        (f"objects exists {BUILT_IN} party", f'{BUILT_IN} "party" exists'),
        (f"objects history {BUILT_IN}", f'{BUILT_IN} "party"  set'),
        (f"export {BUILT_IN}", BUILT_IN),
    ],
)
def test_command_reaches_the_class_that_the_name_means(planner, words, expected):
    assert expected in planner.ask(*words.split())


def test_export_of_a_backup_has_the_objects_of_the_user(planner):
    assert "Party" in planner.output("export", "Event", "--backup", "backup")


@pytest.mark.parametrize(
    "words",
    [
        "objects remove Event party --erase",
        "objects restore Event party --backup backup",
        "call __concoordinit__ --class Event --name party",
        "timers delete Event",
        "upgrade --remove Event --delete-objects",
    ],
)
def test_destructive_command_refuses_a_name_that_fits_two_classes(planner, words):
    assert EITHER in refusal(planner, *words.split())
    assert "Party" in planner.ask("objects", "show", "planner.Event", "party", "--state")
    assert planner.ask("call", "is_set", "--class", BUILT_IN, "--name=party") == "true\n"


def test_upgrade_says_that_a_short_name_leaves_its_class(planner):
    notes = (planner.folder / "notes").read_text()
    assert f"the short name Event no longer means {BUILT_IN}." in notes
    assert "the short name Room no longer means inn.Room." in notes


@pytest.mark.long
def test_open_says_that_a_short_name_changes_its_class(project):
    program = "import concoord, diary; concoord.open('./data', diary).close()"
    project.write("diary.py", "class Page: ...")
    project.output(program)
    project.write("diary.py", "class Page: ...\nclass Event: ...")
    assert f"Event no longer means {BUILT_IN}." in project.python("-c", program).stderr
    project.write("diary.py", "class Page: ...")
    notes = project.python("-c", program).stderr
    assert f"without diary.Event, the short name Event means {BUILT_IN}." in notes


def test_short_name_of_two_classes_of_the_user_is_no_table(planner):
    query = "SELECT title, (SELECT count(*) FROM inn_Room, planner_Room) FROM Event"
    assert "Party" in planner.ask("sql", query)
    refused = planner.run("sql", "SELECT count(*) FROM Room", "-b", planner.bootstrap)
    assert (refused.returncode != 0, "Room does not exist" in refused.stderr) == (True, True), (
        refused
    )


def test_full_name_removes_only_the_object_of_its_class(planner):
    planner.ask("call", "rename", '["Gone"]', "--class=Event", "--name=gone")
    planner.ask("call", "set", "--class", BUILT_IN, "--name=gone")
    assert "is removed" in planner.ask("objects", "remove", "planner.Event", "gone")
    assert "is removed" in planner.ask("objects", "remove", BUILT_IN, "gone")


def test_built_in_lock_has_its_full_name_in_tables_and_guards(planner):
    with Lock(address(planner, "key"), name="door") as token:
        call = "call", "get", "--class=Counter"
        assert planner.ask(*call, f"--guard=concoord.object.lock.Lock/door/{token}") == "0\n"
        assert planner.run(*call, f"--guard=Lock/door/{token}", "-b", planner.bootstrap).returncode
        assert "concoord.object.lock.Lock  door" in planner.ask("locks")


def test_routes_follow_the_same_rule(planner):
    api = Api(f"http://{planner.gateway()}", planner.ask("key", "client", "a", "--admin=*").strip())
    assert api.ask("POST", "call/Event/rename?name=party", ["Party"]) == "Party"
    assert api.ask("GET", f"call/{BUILT_IN}/is_set?name=party") is True
    assert api.ask("POST", "call/Room/enter") == "400 bad-request"
    assert api.ask("DELETE", "objects/Event?name=party") == "400 bad-request"
    removal = {"class": "Event", "name": "party", "method": "__concoordremove__"}
    assert api.ask("POST", "transaction", {"calls": [removal]}) == "400 bad-request"
    shown = {it["class"]: it["short_name"] for it in api.ask("GET", "classes")}
    assert [shown[it] for it in ("planner.Event", BUILT_IN)] == ["Event", BUILT_IN]


def test_token_covers_only_the_class_that_the_name_means(planner):
    planner.ask("key", "client", "web", "--admin=Event/*", "--admin=Room/*", "-o", "web")
    listed = json.loads(planner.ask("objects", "--json", "--key=web"))
    assert listed == [{"class": "planner.Event", "name": "party"}]
    history = planner.ask("objects", "history", "--key=web")
    assert ("planner.Event" in history, BUILT_IN in history) == (True, False)
    assert "`call planner.Room/.enter`" in refusal(
        planner, "call", "enter", "--class=planner.Room", "--key=web"
    )
    with (
        Event(address(planner, "web"), name="party") as event,
        pytest.raises(AccessDeniedError) as denial,
    ):
        event.is_set()
    advised = re.search(r"--read '(.*?)'", str(denial.value))[1]
    planner.ask("key", "client", "web", "--read", advised, "-o", "advised")
    with Event(address(planner, "advised"), name="party") as event:
        assert event.is_set()
    with (
        concoord.connect(address(planner, "advised"), cls="planner.Event", name="party") as own,
        pytest.raises(AccessDeniedError),
    ):
        own.rename("Other")

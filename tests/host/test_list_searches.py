"""The search options that paged lists need, in `LocalObjects`, a cluster, HTTP and the command."""

import asyncio
import datetime as dt
import json
from urllib.parse import urlencode

import pytest
from lending import Author, Book, Desk, Loan
from support.cluster import Cluster
from support.dev import Api
from support.frames import WorkerProcess

import concoord
from concoord import Index, aio, any_of, each
from concoord.exception import DuplicateError, TooLargeError
from concoord.testing import LocalObjects

BOOKS = {
    "b1": {"author": "ann", "year": 1, "tags": ["tea", "gin"], "title": "Tea", "room": "den"},
    "b2": {"author": "bob", "year": 2, "tags": {"tea"}, "title": "Team"},
    "b3": {"author": "ann", "year": 3, "tags": ("gin", "gin"), "title": "Tin"},
    "b4": {"author": "cy", "year": 3, "tags": ["tea"]},
}


def fill(db):
    for name, fields in BOOKS.items():
        db.get(Author, fields["author"]).touch()
        db.get(Book, name).set(**fields)
    return db


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        cluster.start("lending.Desk")
        cluster.db = fill(cluster.enter_context(concoord.Session(cluster.bootstrap)))
        yield cluster


@pytest.fixture(params=["local", pytest.param("cluster", marks=pytest.mark.cluster)])
def db(request):
    is_local = request.param == "local"
    return fill(LocalObjects(Desk)) if is_local else request.getfixturevalue("cluster").db


def names(rows):
    return " ".join(row.name for row in rows)


def test_feed_has_filters_pages_and_arguments(db):
    feed = Book.by_author, any_of({"ann", "bob"})
    assert names(db.find(*feed, reverse=True)) == "b3 b2 b1"
    assert db.count(*feed, where=[(Book.by_tag, "tea")]) == 2
    (row,) = db.find(*feed, offset=1, limit=1, call="shown", args=("me",))
    assert row[:3] == ("b2", ("bob", 2), ("Team", "me"))
    # A cursor stays valid if the values of `any_of` change, as when a reader follows others.
    assert names(db.find(Book.by_author, any_of(["cy"]), after=row.cursor)) == "b4"
    assert names(db.find(Book.by_author, any_of([]))) == ""
    assert db.get(Desk).feed(["ann", "bob", "cy"], "tea") == (
        [("Team", "me"), (None, "me")],
        3,
        [1, 2, 3],
    )


def test_none_is_in_no_range(db):
    assert names(db.find(Book.by_room, stop="hall")) == "b1 b1"
    assert db.count(Book.by_title, "Tin", stop="hall") == 0
    assert db.count(Book.by_title, "Tin") == 1


@pytest.mark.cluster
def test_proxy_as_a_parent_gets_advice(cluster):
    with pytest.raises(TypeError, match="Pass the name of its object"):
        cluster.db.get(Book, "b9").set(author=cluster.db.get(Author, "ann"))


def test_object_appears_once_for_given_items_and_otherwise_for_each(db):
    assert names(db.find(Book.by_tag, any_of(["tea", "gin"]))) == "b1 b2 b3 b4"
    assert names(db.find(Book.by_tag)) == "b1 b3 b1 b2 b4"
    assert db.distinct(Book.by_tag) == ["gin", "tea"]
    assert db.distinct(Book.by_tag, where=[(Book.by_author, "bob")]) == ["tea"]


def test_distinct_values_come_with_their_counts(db):
    assert db.distinct(Book.by_tag, counts=True) == [("gin", 2), ("tea", 3)]
    assert db.distinct(Book.by_tag, "tea", counts=True, reverse=True, limit=1) == [(3, 1)]
    assert db.distinct(Book.by_tag, counts=True, where=[(Book.by_author, "bob")]) == [("tea", 1)]
    assert db.distinct(Book.by_tag, counts=True, prefix="x") == []
    assert db.distinct(Book.by_tag, counts=False) == ["gin", "tea"]


def test_any_of_takes_ten_thousand_distinct_values(db):
    strangers = [f"x{it}" for it in range(9998)]
    assert names(db.find(Book.by_author, any_of(["cy", *strangers, "bob"] * 2))) == "b2 b4"
    assert names(db.find(Book.by_author, any_of(["cy"] * 900), any_of([3, 3.0] * 400))) == "b4"


def test_none_is_a_value_and_a_prefix_selects_texts(db):
    assert names(db.find(Book.by_title, None)) == "b4"
    assert db.distinct(Book.by_title) == [None, "Tea", "Team", "Tin"]
    assert db.count(Book.by_title, prefix="Tea") == 2


@pytest.mark.parametrize(
    ("values", "options", "error"),
    [
        ([["ann"]], {}, "use any_of"),
        ([any_of([None])], {}, "keep_none"),
        ([any_of(range(10_001))], {}, "at most 10,000 values"),
        ([any_of(range(10**12))], {}, "at most 10,000 values"),
        ([any_of(range(101))] * 2, {}, "or their combinations"),
        ([], {"where": [(Book.by_tag, any_of(range(6000)))] * 2}, "10,000 values in all"),
        ([], {"top": 1}, r"find\(\) got an unexpected keyword argument 'top'"),
        ([], {"counts": True}, "unexpected keyword argument 'counts'"),
        ([], {"where": (Book.by_tag, "tea")}, "a list of conditions"),
        ([], {"where": [(Loan.by_book, "b1")]}, "an index of Book, not Loan"),
        ([], {"where": [("by_nothing", 1)]}, "has no index 'by_nothing'"),
        ([], {"where": [(Book.by_tag, "tea")] * 9}, "at most 8 conditions"),
        (["ann"], {"prefix": "1"}, "can't be compared with keys such as 1"),
        ([], {"offset": -1}, "offset must be"),
        ([], {"offset": 200_001}, "at most 200,000"),
        ([], {"args": (1,)}, "args needs call"),
        ([], {"call": "shown", "args": "me"}, "a tuple"),
        ([any_of(["ann"])], {"after": "cHBw" * 3000}, "no cursor"),
    ],
)
def test_wrong_search_is_an_error(db, values, options, error):
    with pytest.raises((TypeError, ValueError, LookupError), match=error):
        list(db.find(Book.by_author, *values, **options))


def test_condition_of_another_kind_is_refused(db):
    with pytest.raises(TypeError, match=r"Book\.by_tag has a number"):
        db.count(Book.by_author, where=[(Book.by_tag, 7)])


@pytest.mark.parametrize(
    ("tags", "error"),
    [("tea", "a list, a tuple or a set"), ([*range(1001)], "at most 1,000 items")],
)
def test_wrong_collection_is_undone(db, tags, error):
    with pytest.raises((TypeError, ValueError), match=rf"Book\.by_tag.*{error}"):
        db.get(Book, "b1").set(tags=tags)
    assert db.get(Book, "b1").tags == ["tea", "gin"]


@pytest.mark.parametrize(
    ("attributes", "options", "error"),
    [
        ([each("a"), each("b")], {}, "only one attribute with each"),
        (["a"], {"on_remove": "cascade"}, "needs references"),
        (["a"], {"references": Book, "on_remove": "delete"}, "'refuse' or 'cascade'"),
    ],
)
def test_wrong_declaration_is_an_error(attributes, options, error):
    with pytest.raises(ValueError, match=error):
        Index(*attributes, **options)


class Account:
    by_email = Index("email", "deleted_at", unique=True, keep_none=True)

    def __init__(self, email):
        self.email, self.deleted_at = email, None

    def delete(self, time):
        self.deleted_at = time


def test_none_counts_for_a_unique_index():
    db = LocalObjects(Account)
    old = db.get(Account, "old", email="ada@x")
    with pytest.raises(DuplicateError):
        db.get(Account, "new", email="ada@x")
    old.delete(5)
    db.get(Account, "new", email="ada@x")
    assert db.one(Account.by_email, "ada@x", None) == db.get(Account, "new")


class Wide:
    by_item = Index(each("items"))
    by_group = Index("group", each("items"))
    by_mark = Index("mark")

    def __init__(self, mark):
        self.items = list(range(1000))
        self.group = 0
        self.mark = mark

    @concoord.readonly
    def count_marked(self):
        return concoord.count(Wide.by_item, where=[(Wide.by_mark, 1)])

    @concoord.readonly
    def count_groups(self):
        return concoord.distinct(Wide.by_group, counts=True)


@pytest.mark.long
@pytest.mark.heavy
def test_request_visits_a_limited_number_of_keys():
    db = LocalObjects(Wide)
    for name in range(130):
        last = db.get(Wide, name, mark=int(name == 0))
    with pytest.raises(TooLargeError, match="at most 250,000 keys"):
        db.find(Wide.by_item, where=[(Wide.by_mark, 2)])
    with pytest.raises(TooLargeError, match="too many keys for a method"):
        last.count_marked()
    assert db.count(Wide.by_item, where=[(Wide.by_mark, 1)]) == 1000
    assert db.count(Wide.by_item) == db.count(Wide.by_group, any_of([0, 1])) == 130_000
    assert db.find(Wide.by_item, offset=129_999)[0][:2] == ("99", (999,))
    # One request counts 100,000 rows, so it ends between two values, or within the only one.
    assert db.distinct(Wide.by_item, counts=True) == [(it, 130) for it in range(1000)]
    assert db.distinct(Wide.by_group, counts=True, reverse=True) == [(0, 130_000)]
    assert db.distinct(Wide.by_group, counts=True, where=[(Wide.by_mark, 1)]) == [(0, 1000)]
    with pytest.raises(TooLargeError, match="too many keys for a method"):
        last.count_groups()
    # This condition matches too many entries to collect them, so each row is looked up instead.
    assert len(db.find(Wide.by_mark, where=[(Wide.by_item, any_of(range(1000)))], limit=2)) == 2


SCRATCH = []


class Echo:
    by_value = Index("value")

    def __init__(self, value):
        self.value = value

    @concoord.readonly
    def shown(self, shape):
        SCRATCH[:] = [self.value]
        cycle = [SCRATCH]
        cycle.append(cycle)
        return {"plain": ({"list": SCRATCH},), "set": (SCRATCH, {1}), "cycle": cycle}[shape]


@pytest.mark.filterwarnings("ignore:.*would fail in a cluster")
@pytest.mark.parametrize("shape", ["plain", "set", "cycle"])
def test_result_of_a_row_is_not_changed_by_later_rows(shape):
    db = LocalObjects(Echo)
    for value in "ab":
        db.get(Echo, value, value=value)
    firsts = [it.result[0] for it in db.find(Echo.by_value, call="shown", args=(shape,))]
    assert [it["list"] if shape == "plain" else it for it in firsts] == [["a"], ["b"]]


@pytest.mark.parametrize("zone", [None, dt.UTC])
@pytest.mark.parametrize(
    "time", [dt.datetime.min, dt.datetime.max, dt.datetime(987, 6, 5, 4, 3, 2, 10, fold=1)]
)
def test_time_in_a_row_is_encoded_as_isoformat_writes_it(time, zone):
    time = time.replace(tzinfo=zone)
    assert concoord.encode(time).endswith(time.isoformat().encode())


def test_asyncio_has_the_same_searches(cluster):
    async def main():
        db = aio.Session(cluster.bootstrap)
        feed = "lending.Book.by_author", any_of(["ann", "bob"])
        rows = db.find(*feed, where=[("by_tag", "tea")], offset=1)
        assert [row.name async for row in rows] == ["b2"]
        assert await db.count(*feed, where=[("by_tag", "gin")]) == 2
        assert await db.distinct(*feed, reverse=True, limit=2) == [3, 2]
        assert await db.distinct(*feed, counts=True, limit=1) == [(1, 1)]
        db.close()

    asyncio.run(main())


SEARCHES = [
    ("by_author", {"any_of": ["ann", "bob"], "where": "by_tag:tea"}, "b1 b2"),
    ("by_author", {"where": '["by_tag",["rum","gin"],3]'}, "b3"),
    ("by_tag", {"value": "tea", "any_of": [1, 3], "offset": 1}, "b4"),
    ("by_title", {"prefix": "Tea"}, "b1 b2"),
    ("by_title", {"value": "null"}, "b4"),
]


@pytest.fixture(scope="module")
def get(cluster):
    token = cluster.ask("key", "client", "web", "--read", "*").strip()
    api = Api(f"http://{cluster.gateway()}", token)

    def get(kind, index, **query):
        texts = {name: json.dumps(it) if type(it) is list else it for name, it in query.items()}
        return api.ask("GET", f"{kind}/Book/{index}?{urlencode(texts)}")

    return get


@pytest.mark.parametrize(("index", "query", "expected"), SEARCHES)
def test_http_and_the_command_have_the_same_searches(cluster, get, index, query, expected):
    assert [it["name"] for it in get("find", index, **query)["rows"]] == expected.split()
    words = []
    for name, value in query.items():
        words += [] if name == "value" else [f"--{name.replace('_', '-')}"]
        words += value if type(value) is list else [value]
    rows = json.loads(cluster.ask("objects", "find", f"Book.{index}", "--json", *words))
    assert [it["name"] for it in rows] == expected.split()


def test_http_and_the_command_count_list_values_and_pass_arguments(cluster, get):
    assert get("count", "by_tag", any_of=["tea", "gin"], where="by_author:ann") == {"count": 2}
    first = get("distinct", "by_tag", limit=1)
    rest = get("distinct", "by_tag", after=first["next"])
    assert (first["values"], rest) == (["gin"], {"values": ["tea"], "next": None})
    assert get("distinct", "by_tag", counts="true")["values"] == [["gin", 2], ["tea", 3]]
    counted = cluster.ask("objects", "find", "Book.by_tag", "--distinct", "--counts")
    assert counted.split() == ["VALUE", "COUNT", '"gin"', "2", '"tea"', "3"]
    (row,) = get("find", "by_title", value="Tin", call="shown", args=["me"], plain="true")["rows"]
    assert row["result"] == ["Tin", "me"]
    for wrong in {"any_of": "ann"}, {"where": "tea"}, {"offset": "-1"}, {"args": "{}x"}:
        assert get("find", "by_author", **wrong) == "400 bad-request"
    find = "objects", "find", "Book.by_title"
    assert cluster.ask(*find, "--distinct", "--prefix=Te").split() == ["VALUE", '"Tea"', '"Team"']
    assert '["Tin","me"]' in cluster.ask(*find, "Tin", "--call=shown", '--args=["me"]')


@pytest.mark.long
def test_http_and_the_command_finish_a_count_that_takes_several_requests():
    with Cluster() as cluster:
        cluster.start("lending.Desk")
        db = cluster.enter_context(concoord.Session(cluster.bootstrap))
        db.get(Book, "other").set(room="hall", tags=[0])
        for name in range(101):
            db.get(Book, name).set(room="den", tags=list(range(1000)))
        counted = cluster.ask("objects", "find", "Book.by_room", "--distinct", "--counts", "--json")
        assert json.loads(counted) == [["den", 101_000], ["hall", 1]]
        token = cluster.ask("key", "client", "web", "--read", "*").strip()
        api = Api(f"http://{cluster.gateway()}", token)
        first = api.ask("GET", "distinct/Book/by_room?counts")
        rest = api.ask("GET", f"distinct/Book/by_room?counts&after={first['next']}")
        assert (first["values"], rest["values"]) == ([["den", 101_000]], [["hall", 1]])


def test_cluster_of_version_3_refuses_the_new_indexes():
    with (
        WorkerProcess("lending.Desk", version=3) as old,
        WorkerProcess("lending.Desk", version=3) as new,
    ):
        assert "needs cluster version 4" in str(new.migrate_from(old).error)
        assert "needs cluster version 4" in str(old.call("feed", [], "tea").error)

"""Searches of a class, `fields=`, `concoord.fields` and `concoord.object_name`, for each caller."""

import asyncio
import collections
import contextlib
import dataclasses
import datetime
import fractions
import inspect
import itertools
import json
import typing
import uuid

import pydantic
import pytest
from receipts import Amount, Auditor, Buyer, Loan, Masked, Receipt, Slotted
from support import frames
from support.cluster import Cluster
from support.dev import Api
from support.frames import CallInfo, WorkerProcess

import concoord
from concoord import FieldsRow, Row, aio, any_of
from concoord._base.interface import FIND
from concoord._host.runtime import field_paths
from concoord._values import iterators
from concoord.exception import (
    AccessDeniedError,
    ObjectCrashedError,
    RefusedError,
    ResultTooLargeError,
    TooLargeError,
)
from concoord.proxy import Lock
from concoord.testing import LocalObjects

RECEIPTS = {"r1": ("ann", 50, ["tea"]), "r2": ("bob", 200, ["tea", "gin"]), "7": ("ann", 300, [])}
R1 = {"buyer": "ann", "data": Amount(50, {"gift": False}), "tags": ["tea"]}

numbers = itertools.count()


def fill(db):
    for name, (buyer, cents, tags) in RECEIPTS.items():
        db.get(Buyer, buyer).touch()
        db.get(Receipt, name, buyer=buyer, cents=cents, tags=tags)
    db.get(Receipt, "r2").keep_ordered()
    db.get(Receipt, "r2").keep_card()
    db.get(Slotted, "s").touch()
    db.get(Loan, "a", days=1)
    db.get(Loan, "b", days=2).move()
    return db


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        cluster.start("receipts.Auditor")
        cluster.db = fill(cluster.enter_context(concoord.Session(cluster.bootstrap)))
        yield cluster


@pytest.fixture(params=["local", pytest.param("cluster", marks=pytest.mark.cluster)])
def db(request):
    is_local = request.param == "local"
    return fill(LocalObjects(Auditor)) if is_local else request.getfixturevalue("cluster").db


def names(rows):
    return " ".join(row.name for row in rows)


def test_class_is_searched_by_name(db):
    first, second, _ = db.find(Receipt)
    assert first == Row("7", ("7",), None, first.cursor)
    assert names(db.find(Receipt, after=first.cursor)) == "r1 r2"
    assert names(db.find(Receipt, reverse=True, after=second.cursor)) == "7"
    assert names(db.find(Receipt, prefix="r", offset=1)) == "r2"
    assert names(db.find(Receipt, start="r1", stop="r2")) == "r1"
    assert names(db.find(Receipt, any_of(["r2", 7, "7", uuid.uuid4()]))) == "7 r2"
    assert [it.result for it in db.find(Receipt, "r1", call="cents")] == [50]
    assert [db.count(Receipt), db.count(Receipt, prefix="r"), db.count(Receipt, "no")] == [3, 2, 0]
    assert not db.find(Masked)


def test_rows_have_the_paths_that_their_object_has(db):
    paths = ["buyer", "data.cents", "data.notes.gift", "card.number", "data.no", "no", "CURRENCY"]
    (row,) = db.find(Receipt.by_buyer, "bob", fields=paths, call="cents")
    expected = {"buyer": "bob", "data.cents": 200, "data.notes.gift": True, "card.number": "4111"}
    expected["CURRENCY"] = "EUR"
    assert row == FieldsRow("r2", ("bob", 200), 200, row.cursor, expected)
    assert (type(row), type(row.fields)) == (FieldsRow, dict)
    assert [it.fields for it in db.find(Receipt, fields=["ordered", "no"])] == [
        {},
        {},
        {"ordered": {"key": 1}},
    ]
    assert [it.fields for it in db.find(Receipt, "r1", fields=["tags.0", "tags.1"])] == [
        {"tags.0": "tea"}
    ]
    assert [type(it) for it in db.find(Receipt, "r1", fields=False)] == [Row]


def test_all_fields_are_the_public_attributes_without_a_sorted_dict(db):
    assert [it.fields for it in db.find(Receipt, "r1", fields=True)] == [R1]
    assert concoord.fields(db.get(Receipt, "r1")) == R1
    assert concoord.fields(db.get(Slotted, "s")) == {"left": 1}
    assert [it.fields for it in db.find(Slotted, fields=["unset", "left"])] == [{"left": 1}]
    with db.transaction() as transaction:
        concoord.fields(db.get(Receipt, "r1"))
    assert transaction.results == [R1]


def test_fields_have_the_defaults_of_the_class(db):
    shelves = [{"shelf": "main"}, {"shelf": "cellar"}]
    assert [it.fields for it in db.find(Loan, stop="c", fields=["shelf"])] == shelves
    assert [it.fields for it in db.get(Auditor).find("Loan", stop="c", fields=["shelf"])] == shelves
    expected = {"days": 1, "due": datetime.date(2030, 1, 31), "shelf": "main"}
    assert concoord.fields(db.get(Loan, "a")) == expected
    assert [it.fields for it in db.find(Loan, "a", fields=True)] == [expected]


@pytest.mark.parametrize(
    ("method", "args", "error"),
    [
        ("keep_card", [], TypeError),
        ("keep_file_name", [], TypeError),
        ("keep_text", [iterators.BYTES_MAX + 1], ResultTooLargeError),
    ],
)
def test_value_that_cannot_be_sent_raises_and_is_named(db, method, args, error):
    loan = db.get(Loan, "odd")
    getattr(loan, method)(*args)
    try:
        with pytest.raises(error, match=r"Loan\.kept can't be sent"):
            concoord.fields(loan)
        for fields in True, ["days", "kept"]:
            with pytest.raises(error, match=r"in the object 'odd', Loan\.kept can't be sent"):
                list(db.find(Loan, fields=fields))
    finally:
        concoord.remove(loan)


def test_path_that_no_object_can_have_is_an_error(db):
    for find in db.find, lambda _, **options: db.get(Auditor).find("Loan", **options):
        with pytest.raises(LookupError, match="no object of Loan has the attribute 'daze'"):
            list(find(Loan, fields=["days", "daze.cents"]))
    assert [it.fields for it in db.find(Loan, fields=["flagged", "stamped", "kept.a"])] == [{}, {}]
    for path in "notes.1", "due.year":
        with pytest.raises(TypeError, match=f"fields can't read '{path}'"):
            list(db.find(Loan, fields=[path]))


@dataclasses.dataclass(frozen=True)
class Address:
    city: str = "Bern"


@dataclasses.dataclass
class Depot:
    gate: int


class Size(pydantic.BaseModel):
    width: int = 1


class Spot(typing.NamedTuple):
    row: int = 1


class Parcel:
    def __init__(self, content=None):
        self.title = "t"
        self.address = Address()
        self.parts = {"size": Size(), "spot": Spot(), "list": [1]}
        self.content = content

    def redirect(self, address: "Address | Depot"):
        self.address = address

    def finish(self, total):
        self.title = {"total": total, "tax": 0}

    @concoord.readonly
    def as_dict(self):
        return dict(vars(self))


@pytest.mark.parametrize(
    "path", ["title.x", "address.cty", "parts.size.x", "parts.spot.x", "parts.list.x"]
)
def test_later_name_that_no_present_value_can_have_gives_a_warning(path):
    db = LocalObjects(Parcel)
    db.get(Parcel, "a", content=None)
    with pytest.warns(Warning, match=f"fields names the path '{path}'"):
        assert [it.fields for it in db.find(Parcel, fields=[path])] == [{}]
    with pytest.raises(LookupError, match="no object of Parcel has the attribute 'heading'"):
        db.find(Parcel, fields=["heading"])


def test_later_name_that_some_object_may_have_is_no_error(monkeypatch):
    db = LocalObjects(Parcel)
    db.get(Parcel, "a", content=None)
    paths = ["content.x", "parts.x", "parts.list.7", "address.gate", "title.total"]
    assert [it.fields for it in db.find(Parcel, fields=paths)] == [{}]
    db.get(Parcel, "b", content=7)
    with pytest.warns(Warning, match="a value of type int has no 'x'"):
        db.find(Parcel, fields=["content.x"])
    db.get(Parcel, "c", content={})
    assert [it.fields for it in db.find(Parcel, "b", fields=["content.x"])] == [{}]
    monkeypatch.setattr(field_paths, "SCANNED_MAX", 1)
    with pytest.warns(Warning, match="a value of type str has no 'x'"):
        db.find(Parcel, fields=["title.x"])


def test_later_name_is_checked_for_methods_but_not_for_a_restricted_token(cluster, session_with):
    with pytest.warns(Warning, match=r"names the path 'days\.typo'"):
        cluster.db.get(Auditor).find("Loan", fields=["days.typo"])
    with pytest.warns(Warning, match=r"names the path 'days\.typo'"):
        list(session_with("admin *").find(Loan, fields=["days.typo"]))
    rows = session_with("read *, attributes *").find(Loan, "a", fields=["days.typo"])
    assert [it.fields for it in rows] == [{}]


class Rated:
    rate = fractions.Fraction(1, 3)

    def stamp(self):
        import receipts

        receipts._stamp(self)


class Extended(pydantic.BaseModel, extra="allow"):
    size: int = 1


def test_default_or_extra_attribute_that_cannot_be_given_raises():
    db = LocalObjects(Rated, Extended)
    with pytest.raises(TypeError, match=r"the default of Rated\.rate can't be sent"):
        concoord.fields(db.get(Rated))
    assert not db.find(Rated, fields=["stamped"])
    db.get(Extended, "a", colour="red")
    for fields in True, ["colour"]:
        with pytest.raises(TypeError, match="the extra attributes of the model Extended"):
            db.find(Extended, fields=fields)
    assert [it.fields for it in db.find(Extended, fields=["size", "other"])] == [{"size": 1}]


def test_attribute_of_earlier_code_is_no_error(monkeypatch):
    db = LocalObjects(Auditor)
    db.get(Loan, "new", days=1)
    with monkeypatch.context() as patch:
        patch.setattr(Loan, "__init__", lambda self, days: setattr(self, "former", days))
        db.get(Loan, "old", days=2)
    assert [it.fields for it in db.find(Loan, "new", fields=["former"])] == [{}]
    monkeypatch.setattr(field_paths, "SCANNED_MAX", 1)
    with pytest.warns(Warning, match="'former', which the code of Loan never sets"):
        assert [it.fields for it in db.find(Loan, "new", fields=["former"])] == [{}]


def test_methods_of_version_5_get_their_old_fields():
    with WorkerProcess("receipts.Auditor", version=5) as worker:
        worker.ask(frames.restore({}))
        worker.call("lend_card", "a")
        for fields in True, ["days", "due", "shelf", "daze", "days.x", "notes.1"]:
            (row,) = worker.call("find", "Loan", fields=fields)
            assert list(row.fields) == ["days", "due"]


def test_methods_search_classes_and_get_copies(db):
    auditor = db.get(Auditor)
    (row,) = auditor.find("Receipt", prefix="r", limit=1, fields=True)
    assert (type(row), row.name, row.fields) == (FieldsRow, "r1", R1)
    assert (auditor.count("Receipt"), auditor.name(7)) == (3, "7")
    assert auditor.tags(counts=True) == [("gin", 1), ("tea", 2)]
    auditor.change_copies()
    assert auditor.fields("r1") == R1
    with pytest.raises(RuntimeError, match="atomic or read-only"):
        auditor.find_plainly()


def test_proxy_has_the_name_of_its_object(db):
    assert concoord.object_name(db.one(Receipt.by_buyer, "bob")) == "r2"
    assert concoord.object_name(db.get(Receipt, 7)) == "7"
    for function in concoord.object_name, concoord.fields:
        with pytest.raises(TypeError, match="must be a proxy"):
            function(db.one(Receipt.by_buyer, "nobody"))


@pytest.mark.filterwarnings("ignore:.*would fail in a cluster")
@pytest.mark.parametrize(
    ("values", "options", "error"),
    [
        ([], {"fields": "buyer"}, "a list such as"),
        ([], {"fields": [7]}, "must be a str"),
        ([], {"fields": ["_secret"]}, "is private"),
        ([], {"fields": ["data._secret"]}, "is private"),
        ([], {"fields": ["data.__class__"]}, "two underscores"),
        ([], {"fields": ["data."]}, "empty name"),
        ([], {"fields": ["buyer"] * 101}, "at most 100 paths"),
        ([], {"fields": ["pin"]}, r"Receipt\.pin is not stored"),
        ([], {"fields": ["cents"]}, "call="),
        ([], {"fields": ["lines"]}, "a SortedDict stays in its object"),
        ([], {"where": [(Receipt.by_tag, "tea")]}, "where needs a search in an index"),
        ([], {"start": 7}, "names sort as texts"),
        ([], {"after": "r1"}, "no cursor"),
        (["r1", "r2"], {}, "give one name"),
        (["r1"], {"prefix": "r"}, "give one name"),
        ([1.5], {}, "a str, an int or a UUID"),
    ],
)
def test_wrong_search_is_an_error(db, values, options, error):
    with pytest.raises((TypeError, ValueError), match=error):
        list(db.find(Receipt, *values, **options))


def test_other_mistakes_are_errors(db):
    with pytest.raises(TypeError, match="distinct needs an index"):
        db.distinct(Receipt)
    with pytest.raises(TypeError, match="must be an index"):
        db.one(Receipt, "r1")
    with pytest.raises(ValueError, match="no cursor"):
        list(db.find(Receipt, after=next(iter(db.find(Receipt.by_tag))).cursor))
    with pytest.raises(TypeError, match="defines __getattribute__"):
        list(db.find(Masked, fields=["password"]))
    with pytest.raises(TypeError, match="defines __getattribute__"):
        concoord.fields(db.get(Masked))


@pytest.mark.parametrize("owner", [concoord.Session, aio.Session, LocalObjects])
def test_help_lists_the_options_of_a_search(owner):
    assert "fields" in inspect.signature(owner.find).parameters
    assert "counts" in inspect.signature(owner.distinct).parameters
    assert list(inspect.signature(owner.count).parameters)[-1] == "prefix"


@pytest.mark.heavy
def test_search_of_a_class_has_several_pages():
    db = LocalObjects(Auditor)
    expected = sorted(map(str, range(4200)))
    for name in expected:
        db.get(Slotted, name).touch()
    assert [it.name for it in db.find(Slotted, fields=True)] == expected
    assert [it.name for it in db.find(Slotted, reverse=True, offset=4100)] == expected[99::-1]
    assert db.count(Slotted, start="1") == 4199
    with pytest.raises(TooLargeError, match="at most 1,000 rows"):
        db.get(Auditor).find("Slotted")


def search(worker, **options):
    """Send a client's search of `Receipt` to a worker, and return its outcome."""
    worker.number += 1
    call = worker.number, (FIND, (), {"index_name": "", **options}, CallInfo())
    return worker.ask(frames.read([call], version=worker.version, of="receipts.Receipt"))[1][0][1]


def test_page_of_large_objects_ends_early_for_a_client_but_not_for_a_method():
    with WorkerProcess("receipts.Auditor", cached_objects=1) as worker:
        worker.ask(frames.restore({}))
        worker.call("create_large", 5, 800_000)
        worker.ask(frames.restore(worker.snapshot()))
        first, cursor = search(worker, fields=["data.cents"])
        rest, end = search(worker, fields=["data.cents"], after=cursor)
        assert [len(first), len(rest), end] == [3, 2, None]
        assert [it[-1] for it in first + rest] == [{"data.cents": it} for it in range(5)]
        assert worker.call("find", "Receipt", fields=["data.cents"]) == first + rest


def test_scan_leaves_the_objects_in_use_in_the_cache():
    with WorkerProcess("receipts.Auditor", cached_objects=4) as worker:
        worker.ask(frames.restore({}))
        worker.call("create_large", 10, 0)
        worker.ask(frames.restore(worker.snapshot()))
        worker.read("fields", "5")
        before = worker.read("loads")
        assert len(search(worker, fields=True)[0]) == 10
        assert worker.read("loads") == before + 9
        # The scan has filled the two places beside the auditor and that receipt.
        for name in "501":
            worker.read("fields", name)
        assert worker.read("loads") == before + 9


def test_cluster_of_version_4_gives_the_results_of_release_2_3():
    with WorkerProcess("receipts.Auditor", version=4) as worker:
        worker.ask(frames.restore({}))

        def error(*args, **kwargs):
            raised = worker.call(*args, **kwargs).error
            return f"{type(raised).__name__}: {raised}"

        assert error("find", "Receipt") == (
            "TypeError: index must be an index, such as Order.by_customer, not the class Receipt"
        )
        assert error("bought_by", "ann", fields=True) == (
            "TypeError: find() got an unexpected keyword argument 'fields'"
        )
        assert error("tags", counts=True).startswith(
            "TypeError: distinct() got an unexpected keyword argument 'counts'"
        )
        assert (
            error("fields", "r1") == "AttributeError: module 'concoord' has no attribute 'fields'"
        )
        assert error("name", "r1") == (
            "TypeError: object_name() takes 0 positional arguments but 1 was given"
        )
        assert worker.call("tagged", 1000) == 0
        for stop, repeats in (1001, 1), (2, 600):
            assert error("tagged", stop, repeats) == (
                "TooLargeError: any_of may have at most 1,000 values, or their combinations"
            )
        assert error("_stored:*") == "AttributeError: 'Auditor' object has no attribute '*'"
        # A replica of release 2.3 may have passed this search on, without checking its rights.
        for options in {}, {"index_name": "by_tag", "fields": ["buyer"]}:
            assert "need cluster version 5" in str(search(worker, **options).error)


def test_asyncio_and_the_proxies_of_earlier_releases_read_fields(cluster):
    async def main():
        db = aio.Session(cluster.bootstrap)
        assert [it.fields async for it in db.find(Receipt, "r1", fields=True)] == [R1]
        assert await db.count(Receipt) == 3
        older = aio.proxy_for(Receipt)(name="r1", session=db)
        for proxy in db.get(Receipt, "r1"), older:
            assert (concoord.object_name(proxy), await concoord.fields(proxy)) == ("r1", R1)
            async with db.transaction() as transaction:
                concoord.fields(proxy)
            assert transaction.results == [R1]
        db.close()

    asyncio.run(main())
    older = concoord.proxy_for(Receipt)
    proxy = older(name="r1", session=cluster.db)
    assert (concoord.object_name(proxy), concoord.fields(proxy)) == ("r1", R1)
    assert cluster.db.count(older) == 3
    lock = cluster.db.get(Lock, "door")
    assert concoord.object_name(lock) == "door"
    with pytest.raises(RefusedError, match="needs an object of a hosted class"):
        concoord.fields(lock)
    with pytest.raises(LookupError, match="only hosted classes"):
        cluster.db.count(Lock)


def token(cluster, rights):
    words = [word for right in rights.split(", ") for word in f"--{right}".split()]
    return cluster.ask("key", "client", "web", *words).strip()


def test_http_searches_classes_and_reads_fields(cluster):
    url = f"http://{cluster.gateway()}"
    api = Api(url, token(cluster, "read *, attributes *"))
    page = api.ask("GET", "find/Receipt?limit=2&fields=buyer,data.cents")
    assert [it["name"] for it in page["rows"]] == ["7", "r1"]
    assert page["rows"][1]["fields"] == {"buyer": "ann", "data.cents": 50}
    (row,) = api.ask("GET", f"find/Receipt?after={page['next']}")["rows"]
    assert row == {"name": "r2", "key": ["r2"], "result": None, "cursor": row["cursor"]}
    (row,) = api.ask("GET", "find/Receipt/by_buyer?value=ann&limit=1&fields=*&plain")["rows"]
    assert row["fields"] == R1 | {"data": {"cents": 50, "notes": {"gift": False}}}
    assert api.ask("GET", "count/Receipt?prefix=r") == {"count": 2}
    assert api.ask("GET", "find/Receipt?fields=_secret") == "422 raised"
    assert api.ask("GET", "find/Receipt?fields=card.number") == "422 raised"
    assert Api(url, token(cluster, "read *")).ask("GET", "find/Receipt?fields=*").startswith("403")
    paths = api.ask("GET", "openapi.json")["paths"]
    assert {"/v1/find/Receipt", "/v1/count/Receipt", "/v1/find/Masked"} <= paths.keys()
    assert "/v1/find/Lock" not in paths


def test_command_searches_classes_and_shows_fields(cluster):
    def find(*words):
        return [line.split() for line in cluster.ask("objects", "find", *words).splitlines()]

    assert find("Receipt", "--fields", "buyer,data.cents,ordered.key") == [
        ["NAME", "buyer", "data.cents", "ordered.key"],
        ["7", '"ann"', "300"],
        ["r1", '"ann"', "50"],
        ["r2", '"bob"', "200", "1"],
    ]
    assert find("receipts.Receipt", "--prefix=r", "--count") == [["2"]]
    assert find("Receipt", "r1", "--all-fields")[0] == ["NAME", "buyer", "data", "tags"]
    assert find("Receipt.by_tag", "gin", "--fields=buyer") == [
        ["NAME", "KEY", "buyer"],
        ["r2", '"gin"', '"bob"'],
    ]
    (row,) = json.loads(cluster.ask("objects", "find", "Receipt", "7", "--fields=tags", "--json"))
    assert (row["name"], row["fields"]) == ("7", {"tags": []})


def test_block_stops_the_searches_that_load_objects(cluster):
    cluster.ask("calls", "block", "Receipt._stored:*")
    try:
        with pytest.raises(ObjectCrashedError, match="blocked"):
            list(cluster.db.find(Receipt, fields=["buyer"]))
        assert names(cluster.db.find(Receipt)) == "7 r1 r2"
    finally:
        cluster.ask("calls", "unblock", "Receipt._stored:*")


@pytest.fixture
def session_with(cluster, tmp_path):
    def connect(rights):
        path = tmp_path / f"token{next(numbers)}"
        path.touch(0o600)
        path.write_text(token(cluster, rights))
        return stack.enter_context(concoord.Session(f"{cluster.bootstrap}?key={path}"))

    with contextlib.ExitStack() as stack:
        yield connect


def is_allowed(read):
    try:
        read()
    except AccessDeniedError:
        return False
    return True


@pytest.mark.parametrize(
    ("rights", "expected"),
    [
        ("read *", "names"),
        ("call *", "names"),
        ("attributes *", ""),
        ("read Buyer/*, attributes *", ""),
        ("read Receipt/r*, attributes *", "one"),
        ("read Receipt/*.buyer, attributes *", ""),
        ("read *, attributes Buyer/*", "names"),
        ("read *, attributes Receipt/r1", "names one"),
        ("read *, attributes *.buyer", "names buyer"),
        ("read *, attributes *.d*", "names data"),
        ("read *, attributes *.cents", "names"),
        ("read *, attributes *.%2A, attributes *.", "names"),
        ("read Receipt/*, attributes Receipt/*", "names buyer data all one"),
        ("read *, admin Receipt/r1", "names one"),
        ("admin Receipt/*.buyer", ""),
        ("admin Receipt/*", "names buyer data all one card"),
    ],
)
def test_fields_need_the_rights_of_their_attributes_for_each_object(session_with, rights, expected):
    db = session_with(rights)

    def find(fields):
        return list(db.find(Receipt.by_buyer, "ann", fields=fields))

    def in_transaction():
        with db.transaction():
            concoord.fields(db.get(Receipt, "r1"))

    reads = {
        "names": lambda: list(db.find(Receipt)),
        "buyer": lambda: find(["buyer"]),
        "data": lambda: find(["data.cents"]),
        "all": lambda: find(True),
        "one": lambda: concoord.fields(db.get(Receipt, "r1")),
        "card": lambda: list(db.find(Receipt, fields=["card.number"])),
    }
    allowed = [name for name, read in reads.items() if is_allowed(read)]
    assert allowed == expected.split()
    assert is_allowed(in_transaction) == ("one" in allowed and "admin" not in rights)
    assert is_allowed(lambda: db.count(Receipt)) == ("names" in allowed)
    assert is_allowed(lambda: find(["buyer", "data"])) == ({"buyer", "data"} <= set(allowed))

    # The calls of release 2.3 give this token the same names and values.
    if "names" in allowed:
        assert list(db.objects(Receipt)) == sorted(RECEIPTS)
    for attribute in "buyer", "data":
        each = [lambda it=it, at=attribute: getattr(db.get(Receipt, it), at) for it in RECEIPTS]
        assert (attribute in allowed) == ("names" in allowed and all(map(is_allowed, each)))
    if "one" in allowed:
        assert {it: getattr(db.get(Receipt, "r1"), it) for it in R1} == R1


def test_path_gives_a_token_no_more_than_the_value_of_its_attribute(cluster, session_with):
    db = session_with("call *, attributes *")
    receipt = db.get(Receipt, "r2")
    for attribute, rest in {"card": "number", "mixed": "open"}.items():
        with pytest.raises(TypeError, match="cannot encode"):
            getattr(receipt, attribute)
        with pytest.raises(AccessDeniedError, match="needs a token with --admin"):
            list(db.find(Receipt, fields=[f"{attribute}.{rest}"]))
    with pytest.raises(TypeError, match=r"Receipt\.card can't be sent"):
        list(db.find(Receipt, fields=["card"]))
    with pytest.raises(AccessDeniedError, match="needs a token with --admin"):
        receipt._call(FIND, index_name="", fields=["card.number"], is_restricted=False)
    assert not hasattr(receipt.ordered, "unsent")
    paths = ["ordered.key", "ordered.unsent", "data.notes.gift"]
    assert [it.fields for it in db.find(Receipt, "r2", fields=paths)] == [
        {"ordered.key": 1, "data.notes.gift": True}
    ]
    assert "ordered.unsent" in next(cluster.db.find(Receipt, "r2", fields=paths)).fields
    for private in ["_secret"], ["pin"]:
        with pytest.raises((TypeError, ValueError), match=r"is private|is not stored"):
            receipt._call(FIND, index_name="", fields=private)


def test_default_needs_the_rights_for_a_constant_of_the_class(session_with):
    for rights in "admin *", "admin *, attributes Receipt/*":
        db = session_with(rights)
        assert not is_allowed(lambda db=db: db.get(Loan, "a").shelf)
        assert not is_allowed(lambda db=db: concoord.fields(db.get(Loan, "a")))
        for fields in True, ["shelf"], ["RATE"]:
            with pytest.raises(AccessDeniedError, match="needs a token with --attributes"):
                list(db.find(Loan, fields=fields))
        assert concoord.fields(db.get(Loan, "b"))["shelf"] == "cellar"
    for rights in "admin *, attributes Loan/*", "read *, attributes *":
        db = session_with(rights)
        assert concoord.fields(db.get(Loan, "a"))["shelf"] == "main"
        assert next(db.find(Loan, fields=["shelf"])).fields == {"shelf": "main"}


def test_token_gets_an_item_of_a_deque(cluster, session_with):
    loan = cluster.db.get(Loan, "queued")
    loan.keep(collections.deque("ab"))
    rows = list(session_with("read *, attributes *").find(Loan, "queued", fields=["kept.1"]))
    concoord.remove(loan)
    assert [it.fields for it in rows] == [{"kept.1": "b"}]


def test_denial_names_the_missing_right(session_with):
    db = session_with("read *")
    with pytest.raises(
        AccessDeniedError, match=r"`attributes \S+\.Receipt/\*\.data`.*--attributes"
    ):
        list(db.find(Receipt, fields=["data.cents"]))
    with pytest.raises(AccessDeniedError, match=r"`attributes \S+\.Receipt/r1\.\*`.*--attributes"):
        concoord.fields(db.get(Receipt, "r1"))


def test_common_value_among_fields_needs_the_right_that_it_needs_as_an_attribute(session_with):
    db = session_with("admin Receipt/*")
    with pytest.raises(TypeError, match="needs a token with --attributes"):
        _ = db.get(Receipt, "r2").ordered
    with pytest.raises(TypeError, match="needs a token with --attributes"):
        list(db.find(Receipt, fields=["ordered"]))

"""A method that changes the copy of an extension type is warned, and one that reads it is not."""

import contextlib

import pytest
from opaque_values import Borrower, Shelf

import concoord
from concoord.exception import ConcoordWarning
from concoord.testing import Cluster, LocalObjects

# The module, an expression for the value, a read, and a change.
CASES = [
    ("io", "BytesIO(b'ab')", "it.getvalue()", "it.write(b'x')"),
    ("opaque_values", "Entity()", "hash(it)", "it.deposit()"),
    ("random", "Random(1)", "it.getstate()", "it.random()"),
    ("numpy", "array([[1], [2, 3]], dtype=object)", "it[0][0]", "it[0].append(5)"),
    ("sortedcontainers", "SortedList(range(5000))", "it[3000]", "it.add(1)"),
]
LIBRARY_CASES = [
    ("bitarray", "bitarray(8)", "it.count()", "it.invert()"),
    ("cachetools", "TTLCache(9, 99)", "'a' in it", "it['a'] = 1"),
    ("networkx", "path_graph(3)", "it.adj[1], it.degree, it.nodes", "it.add_edge(0, 2)"),
    (
        "pandas",
        "DataFrame({'a': [1, 2], 'b': [0.5, 1.5]})",
        "it.describe(), it.groupby('a').sum(), it.to_numpy(), it.T, it.loc[0]",
        "it['c'] = 1",
    ),
    (
        "pandas",
        "Series([1, 2], index=date_range('2020', periods=2))",
        "it['2020-01-01'], it.resample('D').sum(), repr(it)",
        "it.iloc[0] = 5",
    ),
]


@pytest.fixture(scope="module")
def address():
    with Cluster(1, [Borrower, Shelf]) as cluster:
        yield cluster.address


@pytest.fixture(params=[pytest.param("session", marks=pytest.mark.cluster), "local"])
def db(request):
    if request.param == "local":
        yield LocalObjects(Borrower, Shelf)
    else:
        with contextlib.closing(concoord.Session(request.getfixturevalue("address"))) as session:
            yield session


@pytest.mark.parametrize(
    "case",
    [*CASES, *(pytest.param(it, marks=pytest.mark.long) for it in LIBRARY_CASES)],
    ids=lambda case: case[0],
)
def test_change_warns_unless_it_goes_somewhere(db, case, recwarn):
    module, expression, read, change = case
    db.get(Shelf, module).put(module, expression)
    borrower = db.get(Borrower)
    borrower.use(module, read)
    borrower.use(module, change, is_kept=True)
    assert not recwarn
    borrower.use(module, change)
    assert "changed only in the copy" in str(recwarn.pop(ConcoordWarning).message)


def test_read_that_fills_the_caches_of_an_immutable_value_does_not_warn(db, recwarn):
    db.get(Shelf, "network").put("ipaddress", "ip_network('10.0.0.0/24')")
    db.get(Borrower).use("network", "str(it), hash(it), it.broadcast_address")
    assert not recwarn


def test_sending_one_instance_hides_no_change_of_another(db, recwarn):
    db.get(Shelf, "two").put("random", "[Random(1), Random(2)]")
    db.get(Borrower).use("two", "it[0].random()", is_kept=True)
    assert not recwarn
    with pytest.warns(ConcoordWarning, match="an instance of Random was changed"):
        db.get(Borrower).use("two", "it[0].random(); it = it[1]", is_kept=True)

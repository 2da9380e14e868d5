"""A loop over a proxy calls `__iter__`, even if the class also has `__getitem__`."""

import pytest
from iterables import Sheet, Shelf

import concoord
from concoord.testing import Cluster


@pytest.fixture(scope="module")
def db():
    with Cluster(1, [Sheet, Shelf]) as cluster, concoord.open(cluster.address) as db:
        yield db


def test_loop_over_items_that_cannot_be_sent_raises(db):
    with pytest.raises(TypeError, match="cannot encode"):
        list(db.get(Sheet, "cells"))


def test_loop_that_is_not_read_only_creates_the_object(db):
    shelf = db.get(Shelf, "new")
    assert not concoord.exists(shelf)
    assert list(shelf) == [0, 1, 2]
    assert concoord.exists(shelf)

"""The messages for common mistakes name the next step."""

import datetime

import pytest

import concoord
from concoord.proxy import Map
from concoord.testing import LocalObjects


@concoord.atomic
class Seat:
    def hold(self, end):
        concoord.call_later(end, "hold", end)


def test_timer_for_a_datetime_names_call_at():
    end = datetime.datetime(2040, 6, 1, tzinfo=datetime.UTC)
    with pytest.raises(TypeError, match=r"use concoord\.call_at"):
        LocalObjects(Seat).get(Seat, "7A").hold(end)


def test_item_assignment_on_a_map_names_put():
    # The refusal needs no connection.
    items = object.__new__(Map)
    with pytest.raises(TypeError, match=r"use put\(key, value\)"):
        items[7] = [1]
    with pytest.raises(TypeError, match=r"remove\(key\)"):
        del items[7]


def test_index_on_an_old_attribute_names_the_index():
    class Page:
        by_total = concoord.Index("total")

        def __init__(self):
            self.visits = 0

    with pytest.raises(Exception, match="If it was renamed, change the Index"):
        LocalObjects(concoord.atomic(Page)).get(Page, "home")

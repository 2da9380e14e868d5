"""Tests the web application with three real replicas."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from box_office import BoxOffice
from web import create_app


@pytest.fixture
def cluster(concoord_cluster_of):
    return concoord_cluster_of(BoxOffice)


@pytest.fixture
def app(cluster):
    return create_app(cluster.address)


def test_no_seat_is_sold_twice_although_the_leader_dies(cluster, app):
    def shop(customer):
        if customer == 20:
            cluster.leader.kill()
        web = app.test_client()
        if web.put(f"/holds/{customer}?count=2").status_code == 409:
            return []
        return web.post(f"/tickets/{customer}").json["seats"]

    with ThreadPoolExecutor(8) as threads:
        sold = [seat for seats in threads.map(shop, range(80)) for seat in seats]
    assert len(sold) == len(set(sold)) == 100
    assert app.test_client().put("/holds/late?wait=900").status_code == 409


def test_hold_expires_after_ten_minutes_and_its_seats_go_to_a_waiter(cluster, app):
    web = app.test_client()
    seats = web.put("/holds/ada?count=8").json["seats"]
    cluster.advance(minutes=5)
    for customer in range(23):
        web.put(f"/holds/{customer}?count=4")
    with ThreadPoolExecutor() as threads:
        waiters = []
        for customer in "bob", "eve":
            waiters.append(
                threads.submit(app.test_client().put, f"/holds/{customer}?count=8&wait=400")
            )
            while web.get("/").json["waiting"] < len(waiters):
                time.sleep(0.01)
        cluster.advance(minutes=5)
        assert waiters[0].result().json["seats"] == seats
        cluster.advance(minutes=2)
        assert waiters[1].result().status_code == 409
    assert web.post("/tickets/ada").status_code == 404
    assert web.post("/tickets/bob").json["seats"] == seats
    assert web.delete("/holds/0").status_code == 200
    assert web.put("/holds/zoe?count=0").status_code == 400
    assert web.get("/").json == {"free": 4, "held": 88, "sold": 8, "waiting": 0}

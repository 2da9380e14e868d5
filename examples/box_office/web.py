"""The web application of the box office. It has no state, so any number of copies can run."""

import os

from box_office import BoxOffice, NoHoldError, SoldOutError
from flask import Flask, request

import concoord
from concoord.exception import ConcoordError

WAIT_SECONDS_MAX = 900
STATUS_CODES = {ValueError: 400, NoHoldError: 404, SoldOutError: 409, ConcoordError: 503}


def create_app(cluster=None):
    """Create the application, for the replicas at `cluster` or in the variable `CLUSTER`."""
    app = Flask(__name__)
    db = concoord.open(cluster or os.environ.get("CLUSTER", "127.0.0.1:14000"))
    office = db.get(BoxOffice)

    @app.get("/")
    def summary():
        return office.summary()

    @app.put("/holds/<customer>")
    def hold(customer):
        count = request.args.get("count", 1, type=int)
        wait = min(request.args.get("wait", 0, type=int), WAIT_SECONDS_MAX)
        return {"seats": office.hold(customer, count, wait)}

    @app.delete("/holds/<customer>")
    def cancel(customer):
        office.cancel(customer)
        return {}

    @app.post("/tickets/<customer>")
    def buy(customer):
        return {"seats": office.buy(customer)}

    for kind, code in STATUS_CODES.items():
        app.register_error_handler(kind, lambda error, code=code: ({"error": str(error)}, code))
    return app

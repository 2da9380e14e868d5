"""What the writers of `write_replayed.py` and the tests of their data share.

Each object of that data stores all its answers. So a replay that computes another result for any
call changes what `read` returns.
"""

from __future__ import annotations

import importlib

import concoord

TAIL = "tail"
"""The label of each call that only the log has begins with this word."""

LOAD = "load"
"""The names of the objects that clients were calling when the replicas ended begin with this."""

OPEN_FOLDER = """
import card, concoord, desk, notepad
db = concoord.open("./data", notepad.Notepad, desk.Desk, card.Card, card.Deck)
"""


def object_at(session: concoord.Session, place: str):
    """Return the proxy for a place such as `notepad.Notepad/name`."""
    dotted, _, name = place.partition("/")
    module, _, cls = dotted.partition(".")
    hosted = getattr(importlib.import_module(module), cls)
    return concoord.proxy_for(hosted)(session=session, name=name)


def errands(session: concoord.Session, step_result: str):
    """Return the queue. The result of a job shows which program has run its step."""
    from concoord.proxy.jobs import Jobs  # release 2.0 lacks it

    jobs = Jobs(session=session, name="errands")

    @jobs.task
    def errand(job, drawn):
        return drawn, job.step("first", lambda: step_result), job.wait_for("go")

    return jobs

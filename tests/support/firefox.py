"""Drives Debian's Firefox by WebDriver BiDi. Playwright needs commands that this release lacks."""

import contextlib
import itertools
import json
import subprocess

import pytest

from support.needs import require
from support.servers import accepts, reserved_port, running
from support.waiting import until

ENTER = "\ue007"
ESCAPE = "\ue00c"


@contextlib.contextmanager
def firefox(profile):
    """Yield a tab, whose pages must log no error. `profile` is an empty folder."""
    require("firefox-esr")
    # Only `make test-long` installs it, but `make test` also imports this module.
    connect = pytest.importorskip("websockets.sync.client", reason="needs websockets").connect
    with reserved_port() as port:
        command = ["firefox-esr", "--headless", "--profile", profile]
        command += ["--remote-debugging-port", str(port)]
        with running(command, stderr=subprocess.DEVNULL):
            until(lambda: accepts(port), 120)
            with connect(f"ws://127.0.0.1:{port}/session", proxy=None, open_timeout=120) as socket:
                tab = Tab(socket)
                yield tab
    assert not tab.errors


class Tab:
    """The only tab of the browser. Its methods wait for the elements that they need."""

    def __init__(self, socket):
        self.errors = []
        self._socket = socket
        self._ids = itertools.count()
        self._send("session.new", capabilities={})
        self._send("session.subscribe", events=["log.entryAdded"])
        self._context = self._send("browsingContext.getTree")["contexts"][0]["context"]

    def open(self, url):
        self._send("browsingContext.navigate", context=self._context, url=url, wait="complete")

    def reload(self):
        self._send("browsingContext.reload", context=self._context, wait="complete")

    def resize(self, width, height):
        size = {"width": width, "height": height}
        self._send("browsingContext.setViewport", context=self._context, viewport=size)

    def evaluate(self, expression):
        """Return the value of an expression, or the reference to an element."""
        target = {"context": self._context}
        answer = self._send(
            "script.evaluate", expression=expression, target=target, awaitPromise=False
        )
        assert answer["type"] == "success", answer
        result = answer["result"]
        return {"sharedId": result["sharedId"]} if result["type"] == "node" else result.get("value")

    def find(self, selector, text=""):
        """Return the first visible element of a selector that contains a text."""
        search = f"""[...document.querySelectorAll({json.dumps(selector)})].find((it) =>
            it.checkVisibility() && it.textContent.includes({json.dumps(text)}))"""
        try:
            return until(lambda: self.evaluate(search))
        except AssertionError:
            shown = self.evaluate("document.body.innerText")
            raise AssertionError(f"no {selector} has {text!r}: {self.errors}\n{shown}") from None

    def click(self, selector, text=""):
        element = self.find(selector, text)
        self._send(
            "script.callFunction",
            functionDeclaration="(it) => it.scrollIntoView({ block: 'nearest' })",
            arguments=[element],
            target={"context": self._context},
            awaitPromise=False,
        )
        origin = {"type": "element", "element": element}
        move = {"type": "pointerMove", "x": 0, "y": 0, "origin": origin}
        presses = [{"type": it, "button": 0} for it in ("pointerDown", "pointerUp")]
        self._act("pointer", [move, *presses])

    def type(self, keys):
        strokes = [{"type": it, "value": key} for key in keys for it in ("keyDown", "keyUp")]
        self._act("key", strokes)

    def _act(self, device, actions):
        source = {"type": device, "id": device, "actions": actions}
        self._send("input.performActions", context=self._context, actions=[source])

    def _send(self, method, **parameters):
        number = next(self._ids)
        self._socket.send(json.dumps({"id": number, "method": method, "params": parameters}))
        while (message := json.loads(self._socket.recv())).get("id") != number:
            if message["params"]["level"] == "error":
                self.errors.append(message["params"]["text"])
        assert message["type"] == "success", message
        return message["result"]

"""Runs `concoord dev` and `concoord gateway`, and sends HTTP requests."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import signal
import subprocess
from typing import TYPE_CHECKING, Any

from support.paths import CONCOORD
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

ANY_PORTS = ("--port=0", "--replica-port=0")


class Api:
    """The address of a gateway, and a token."""

    def __init__(self, url: str, token: str) -> None:
        self.url, self.token = url, token

    def send(self, method: str, path: str, body: Any = None, **headers: str):
        """Send a request. Return its connection, without waiting for the reply."""
        connection = http.client.HTTPConnection(self.url.removeprefix("http://"), timeout=30)
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        text = body if body is None or isinstance(body, bytes) else json.dumps(body)
        all_headers = {"Authorization": f"Bearer {self.token}", **named}
        connection.request(method, f"/v1/{path}", text, all_headers)
        return connection

    def ask(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """Return the result, the reply if it has none, or the status and type of a problem."""
        with contextlib.closing(self.send(method, path, body, **headers)) as connection:
            response = connection.getresponse()
            reply = json.load(response)
        if response.status != 200:
            assert response.headers["Content-Type"] == "application/problem+json"
            assert reply["status"] == response.status
            return f"{response.status} {reply['type'].removeprefix('urn:concoord:')}"
        return reply.get("result", reply) if isinstance(reply, dict) else reply

    def session(self, ttl: int = 30) -> str:
        return self.ask("POST", "sessions", {"ttl": ttl})["session"]


class Dev(Api):
    """`concoord dev` in a folder, which also has its temporary files and its log."""

    def __init__(self, folder: Path, *words: str, program=CONCOORD, ports=ANY_PORTS) -> None:
        self.folder = folder
        (folder / "tmp").mkdir()
        with (folder / "log").open("w") as log:
            self.process = subprocess.Popen(
                [*program, "dev", *ports, *words],
                cwd=folder,
                env={**os.environ, "TMPDIR": str(folder / "tmp")},
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        self.output = ""
        while "Ctrl-C" not in self.output:
            line = self.process.stdout.readline()
            if not line:
                self.process.communicate()
            assert line, self.log()
            self.output += line
        super().__init__(*re.search(r"(http://\S+)/#token=(\S+)", self.output).groups())
        self.bootstrap = re.search(r'open\("(.*)"\)', self.output)[1]
        self.key_file = re.search(r"Key file: (.*)", self.output)[1]

    def __enter__(self) -> Dev:
        return self

    def __exit__(self, *_: object) -> None:
        with self.process:
            self.process.send_signal(signal.SIGINT)

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def key(self, *words: str) -> str:
        command = [*CONCOORD, "key", *words, "--key", self.key_file]
        return subprocess.check_output(command, text=True).strip()

    def leader(self) -> str:
        def find() -> list[str]:
            members = self.ask("GET", "status")["members"]
            return [member["address"] for member in members if member["role"] == "leader"]

        return until(find)[0]

    @contextlib.contextmanager
    def gateway(self, *options: str) -> Iterator[Api]:
        """Start another gateway, and kill it after the block."""
        command = [*CONCOORD, "gateway", "-b", self.bootstrap, "--listen", "127.0.0.1:0", *options]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield Api(process.stdout.readline().split()[-1], self.token)
            finally:
                process.kill()

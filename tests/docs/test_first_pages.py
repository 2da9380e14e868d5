"""Runs the code and the commands of the pages that a new user reads first."""

from __future__ import annotations

import contextlib
import importlib
import os
import re
import socket
import subprocess
import sys
import textwrap
from datetime import datetime, timezone
from pathlib import Path
from typing import TYPE_CHECKING

import httpx
import pytest
from support.needs import require
from support.pages import blocks
from support.paths import CONCOORD
from support.waiting import until

from concoord.exception import DuplicateError
from concoord.testing import Cluster, LocalObjects

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.pages

DATA = "docs/guide/from-sql.md"
SERVICE = "docs/guide/service.md"
PRODUCTION = "docs/guide/production.md"


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Enter a folder with the files that the pages tell the reader to save."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    shop, tasks, *web, tests = blocks(SERVICE, "python")
    Path("sales.py").write_text(blocks(DATA, "python")[0])
    Path("customers.csv").write_text(*blocks(DATA, "csv"))
    Path("shop.py").write_text(shop)
    Path("tasks.py").write_text(tasks)
    Path("web.py").write_text("\n".join(web))
    Path("test_shop.py").write_text(tests)


def python(cluster: Cluster, *examples: str) -> list[str]:
    program = re.sub(r'127\.0\.0\.1:140[^"]*', cluster.address, "\n".join(examples))
    return subprocess.check_output([sys.executable, "-c", program], text=True).splitlines()


def assert_comments_show_output(cluster: Cluster, *examples: str) -> None:
    comments = re.findall(r"print\(.*\)  # (.*)", "".join(examples))
    assert [line for line in python(cluster, *examples) if line in comments] == comments


def edit(file: str, old: str, new: str) -> None:
    source = Path(file).read_text()
    assert source.count(old) == 1
    Path(file).write_text(source.replace(old, new))


def test_guide_to_data_loads_queries_and_migrates_it() -> None:
    _, *examples = blocks(DATA, "python")
    _, hook = blocks("docs/reference/indexes.md", "python")
    with Cluster(1, ["sales.Customer", "sales.Order"]) as cluster:
        assert_comments_show_output(cluster, *examples)
        edit("sales.py", "class Order", textwrap.indent(hook, "    ") + "class Order")
        subprocess.run([*CONCOORD, "upgrade", "sales.Customer", "-b", cluster.address], check=True)
        assert "{'text': 'called'," in python(cluster, examples[0], "print(ada.latest_notes())")[-1]


def test_csv_loader_loads_each_row_or_reports_it(capsys: pytest.CaptureFixture[str]) -> None:
    (loader,) = (it for it in blocks(DATA, "python") if "import csv" in it)
    sales = vars(importlib.import_module("sales"))

    def loaded(content: bytes) -> dict[str, str]:
        Path("customers.csv").write_bytes(content)
        db = LocalObjects(sales["Customer"], sales["Order"])
        exec(loader, {**sales, "db": db, "DuplicateError": DuplicateError})
        return {name: db.get(sales["Customer"], name).email for name in db.names(sales["Customer"])}

    saved = "\ufeffID, Email\r\n zoë , z@x \r\nzoë,again@x\r\nc2,\r\nc3,a@x,more\r\n\r\n,\r\n"
    assert loaded(saved.encode() + b"c4,\xe9@x") == {"zoë": "z@x"}
    assert re.findall(r"line (\d) is skipped", capsys.readouterr().out) == ["3", "4", "5", "8"]
    assert loaded(b"email;note;id\na@x;b, c;c2\n") == {"c2": "a@x"}
    assert loaded(b"id,email\nc2,a@x\nc3,A@x\nc4,b@x\n") == {"c2": "a@x", "c4": "b@x"}
    assert capsys.readouterr().out == "c3 has the address of another one\n"
    with pytest.raises(SystemExit, match="number"):
        loaded(b"number,email\nc2,a@x\n")


@pytest.mark.heavy
def test_tests_of_the_service_pass() -> None:
    subprocess.run([sys.executable, "-m", "pytest"], check=True)


def commands(words: str, page: str = PRODUCTION) -> str:
    """Return the block of commands that contains these words, as a script."""
    (block,) = (block for block in blocks(page, "console") if words in block)
    return re.sub(r"(?m)^\$ ", "", block).strip()


def shell(script: str) -> str:
    output = subprocess.check_output(["bash", "-eo", "pipefail", "-c", script], text=True)
    print(script, output, sep="\n")
    return output


@contextlib.contextmanager
def running(command: str) -> Iterator[None]:
    with subprocess.Popen(["bash", "-c", f"exec env {command}"]) as process:
        try:
            yield
        finally:
            process.terminate()


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        taken = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [each.getsockname()[1] for each in taken]


def answers(url: str) -> bool:
    try:
        return httpx.get(url, trust_env=False).is_success
    except httpx.TransportError:
        return False


@pytest.fixture
def web(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[httpx.Client]:
    """Start three replicas, a worker and the web server by the commands of the guide."""
    require("curl", "jq")
    web_port, *ports = free_ports(4)
    monkeypatch.setenv("CLUSTER", ",".join(f"127.0.0.1:{port}" for port in ports))
    monkeypatch.setenv("ARCHIVE", str(tmp_path / "archive"))
    replica = commands("concoord replica").replace("0.0.0.0:9400", "127.0.0.1:0")
    worker, server = commands("uvicorn").splitlines()
    with contextlib.ExitStack() as stack:
        for port in ports:
            command = replica.replace("14000", str(port)).replace("/var/lib/", f"{port}-")
            stack.enter_context(running(f"{command} --archive-interval 1s"))
        until(lambda: all(answers(f"http://127.0.0.1:{port}/readyz") for port in ports))
        shell(commands("key client"))
        stack.enter_context(running(worker))
        stack.enter_context(running(f"{server} --port {web_port}"))
        url = f"http://127.0.0.1:{web_port}"
        until(lambda: answers(f"{url}/docs"))
        yield stack.enter_context(httpx.Client(base_url=url, timeout=30, trust_env=False))


@pytest.mark.long
def test_service_is_deployed_blocked_and_repaired(web: httpx.Client) -> None:
    def order() -> dict:
        return web.get("/customers/ada/orders").json()["orders"][0]

    shell(commands("curl", SERVICE).replace("localhost:8000", f"127.0.0.1:{web.base_url.port}"))
    until(lambda: order()["status"] == "paid")
    name = order()["id"]
    with web.stream("GET", "/products/tea/live", headers={"Last-Event-ID": "0"}) as live:
        assert 'data: {"stock": 8}' in live.iter_lines()
    assert web.get("/products/coffee").status_code == 404
    assert web.get("/customers/ada/orders?after=wrong").status_code == 422
    for words in "concoord status", "archive verify", "concoord top":
        shell(commands(words))

    show = f"concoord objects show Order {name} --state"
    edit("shop.py", "    id: str\n", '    id: str\n    currency: str = "EUR"\n')
    shell(commands("--rehearse"))
    assert "EUR" in shell(f"{show} -b $CLUSTER")
    shell(commands("--rollback"))
    assert "EUR" not in shell(f"{show} -b $CLUSTER")

    discount = "def discount(self):\n        self.data.cents = 0\n"
    edit("shop.py", "offer.stock\n", "offer.stock\n        self.tags = []\n")
    edit("shop.py", "def mark_paid", f"{discount}    def mark_paid")
    shell(commands("--rehearse"))

    shell(commands("calls block"))
    assert web.post(f"/orders/{name}/confirm").status_code == 503
    shell(commands("calls unblock"))
    assert web.post(f"/orders/{name}/confirm").status_code == 200

    until(lambda: "paid" in shell(f"{show} --backup $ARCHIVE"))
    before = f"'{datetime.now(timezone.utc):%F %T} UTC'"
    shell(f"concoord call --class Order --name {name} discount -b $CLUSTER")
    assert order()["cents"] == 0
    for words in "objects history", "objects restore", "objects show":
        shell(commands(words).replace("14:05", before))
    assert (order()["cents"], order()["status"]) == (900, "paid")

"""Runs the examples of the guides to operating a cluster.

`test_restore_guides.py` runs the commands that replace a host or all data of a cluster.
"""

from __future__ import annotations

import contextlib
import json
import re
import shlex
import socket
import subprocess
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import httpx
import pytest
from support.cluster import Cluster
from support.needs import require
from support.pages import assert_comments_show, blocks, python, run, run_program
from support.servers import reserved_port
from support.waiting import until

from concoord.testing import COUNTER

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

ARCHIVE = "docs/guide/archive.md"
DATA = "docs/guide/data.md"
DNS = "docs/guide/dns.md"
ERASE = "docs/guide/erase.md"
ETCD = "docs/reference/etcd.md"
MONITOR = "docs/guide/monitor.md"
PRODUCTION = "docs/guide/production.md"
QUOTAS = "docs/guide/quotas.md"
SECURITY = "docs/security.md"
SERVICE = "docs/guide/service.md"
SLOW = "docs/guide/slow.md"


def commands(page: str, words: str) -> str:
    """Return the commands of the only block that contains these words, without their output."""
    (block,) = (block for block in blocks(page, "console") if words in block)
    return "\n".join(re.findall(r"(?m)^\$ (.*)", block.replace("\\\n", "")))


def shell(script: str) -> str:
    output = subprocess.check_output(["bash", "-eo", "pipefail", "-c", script], text=True)
    print(script, output, sep="\n")
    return output


def edit(file: str, old: str, new: str) -> None:
    source = Path(file).read_text()
    assert source.count(old) == 1
    Path(file).write_text(source.replace(old, new))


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
    """Start three replicas, a job worker and the web server by the commands of the guide."""
    require("curl", "jq")
    shop, tasks, *handlers, _ = blocks(SERVICE, "python")
    Path("shop.py").write_text(shop)
    Path("tasks.py").write_text(tasks)
    Path("web.py").write_text("\n".join(handlers))
    web_port, *ports = free_ports(4)
    monkeypatch.setenv("CLUSTER", ",".join(f"127.0.0.1:{port}" for port in ports))
    monkeypatch.setenv("ARCHIVE", str(tmp_path / "archive"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))  # no other cluster uses this key file
    replica = commands(PRODUCTION, "concoord replica").replace("0.0.0.0:9400", "127.0.0.1:0")
    worker, server = commands(PRODUCTION, "uvicorn").splitlines()
    with contextlib.ExitStack() as stack:
        for port in ports:
            command = replica.replace("14000", str(port)).replace("/var/lib/", f"{port}-")
            stack.enter_context(running(f"{command} --archive-interval 1s"))
        until(lambda: all(answers(f"http://127.0.0.1:{port}/readyz") for port in ports))
        shell(commands(PRODUCTION, "key client"))
        stack.enter_context(running(worker))
        stack.enter_context(running(f"{server} --port {web_port}"))
        url = f"http://127.0.0.1:{web_port}"
        until(lambda: answers(f"{url}/docs"))
        yield stack.enter_context(httpx.Client(base_url=url, timeout=30, trust_env=False))


@pytest.mark.long
def test_service_is_deployed_blocked_and_repaired(web: httpx.Client) -> None:
    def order() -> dict:
        return web.get("/customers/ada/orders").json()["orders"][0]

    shell(commands(SERVICE, "curl").replace("localhost:8000", f"127.0.0.1:{web.base_url.port}"))
    until(lambda: order()["status"] == "paid")
    name = order()["id"]
    with web.stream("GET", "/products/tea/live", headers={"Last-Event-ID": "0"}) as live:
        assert 'data: {"stock": 8}' in live.iter_lines()
    assert web.get("/products/coffee").status_code == 404
    assert web.get("/customers/ada/orders?after=wrong").status_code == 422

    status = commands(PRODUCTION, "health: survives")
    until(lambda: shell(status).startswith("health: survives the failure of any one replica"))
    assert "payments" in shell(commands(MONITOR, "concoord status"))
    assert "shop.Order.confirm" in shell(commands(SLOW, "concoord top"))
    shell(commands(ARCHIVE, "archive verify"))
    shell(commands(ARCHIVE, "snapshot save"))
    shell(commands(QUOTAS, "--memory-quota"))
    shell(commands(QUOTAS, "--events"))
    shell(commands(ERASE, "--events-keep"))
    quotas = shell(commands(QUOTAS, "USED"))
    assert [size for size in ("50.0 GiB", "4.0 GiB", "128.0 MiB") if size not in quotas] == []

    show = f"concoord objects show Order {name} --state"
    edit("shop.py", "    id: str\n", '    id: str\n    currency: str = "EUR"\n')
    shell(commands(PRODUCTION, "--rehearse"))
    assert "EUR" in shell(f"{show} -b $CLUSTER")
    shell(commands(PRODUCTION, "--rollback"))
    assert "EUR" not in shell(f"{show} -b $CLUSTER")

    discount = "def discount(self):\n        self.data.cents = 0\n"
    edit("shop.py", "offer.stock\n", "offer.stock\n        self.tags = []\n")
    edit("shop.py", "def mark_paid", f"{discount}    def mark_paid")
    shell(commands(PRODUCTION, "--rehearse"))

    shell(commands(SLOW, "calls block"))
    assert web.post(f"/orders/{name}/confirm").status_code == 503
    shell(commands(SLOW, "calls unblock"))
    assert web.post(f"/orders/{name}/confirm").status_code == 200

    until(lambda: "paid" in shell(f"{show} --backup $ARCHIVE"))
    before = f"'{datetime.now(UTC):%F %T} UTC'"
    shell(f"concoord call --class Order --name {name} discount -b $CLUSTER")
    assert order()["cents"] == 0
    for words in "objects history", "objects restore", "objects show":
        shell(commands(ARCHIVE, words).replace("14:05", before).replace("a17", name))
    assert (order()["cents"], order()["status"]) == (900, "paid")

    shell(commands(SECURITY, "--expires"))
    shell("concoord objects -b $CLUSTER --key web.token")
    shell(commands(SECURITY, "key revoke"))
    until(lambda: "revoked" in shell("concoord objects -b $CLUSTER --key web.token 2>&1 || true"))


def test_data_of_a_folder_is_shown_exported_and_erased() -> None:
    require("jq")
    Path("bank.py").write_text(blocks("docs/guide/transactions.md", "python")[0])
    examples = blocks(DATA, "python")
    assert_comments_show(examples, run_program(*examples))

    page = "".join(blocks(DATA, "console"))
    for words in "--state -b", "--path":
        command = commands(DATA, words)
        assert f"$ {command}\n{shell(command)}" in page
    assert "transfer(…)" in shell(commands(DATA, "objects history"))
    assert shell(commands(DATA, "all.jsonl")).splitlines()[-1] == "100"
    assert '"alice"' in shell(commands(DATA, "monday.backup"))

    shell(commands(ERASE, "--erase").replace("User ada", "Account alice"))
    assert "alice" not in shell("concoord export -b ./data")
    assert "alice" not in shell("concoord objects history Account -b ./data")


@pytest.mark.parametrize("page", ["docs/guide/compose.md", "docs/guide/kubernetes.md"])
def test_programs_of_the_guides_to_containers_run(page: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))  # no cluster has used this key file
    shell("concoord key show >/dev/null; concoord key client web --call '*' -o web.token")
    assert run(blocks(page, "python"), COUNTER, tmp_path / "example.py") == "1\n"


def test_learner_on_the_same_host_joins_and_reads_see_the_writes() -> None:
    Path("wallet.py").write_text(blocks("docs/guide/events.md", "python")[0])
    first, second = free_ports(2)
    lines = commands(SLOW, "--learner").replace("14000", str(first)).replace("14001", str(second))
    voter, learner = lines.splitlines()
    with running(voter):
        until(lambda: answers(f"http://127.0.0.1:{first}/readyz"))
        with running(learner):
            until(lambda: answers(f"http://127.0.0.1:{second}/readyz"))
            assert "learner" in shell(f"concoord members -b 127.0.0.1:{first}")
            program = f"""
import concoord, wallet
ann = concoord.open("127.0.0.1:{first}?reads=followers").get(wallet.Wallet, "ann")
ann.book(5)
print(ann.balance)
"""
            assert python("-c", program) == "5\n"


def test_history_omits_the_password_of_an_unrecorded_method() -> None:
    (login,) = (block for block in blocks(DATA, "python") if "unrecorded" in block)
    Path("login.py").write_text(f"import concoord\n{login}")
    run_program(
        "import concoord, login",
        'concoord.open("./data", login.Login).get(login.Login, "ada").set_password("sesame")',
    )
    history = shell("concoord objects history Login -b ./data")
    assert "set_password" in history
    assert "sesame" not in history


@pytest.mark.parametrize("page", [SECURITY, PRODUCTION])
def test_key_is_copied_to_the_other_hosts(page: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CONCOORD_KEY_FILE", "./first.keys")
    script = commands(page, "key add").replace("sudo -u concoord ", "")
    # A host is a file with keys.
    shell(re.sub(r"ssh (\S+)", r"CONCOORD_KEY_FILE=./\1.keys", script))
    shown = [shell(f"concoord key show --key {file}") for file in Path().glob("*.keys")]
    assert shown == [shell("concoord key show")] * (1 + script.count("ssh "))


def test_archive_of_a_single_replica_fills_a_cluster_with_another_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def local(words: str) -> str:
        return commands(ARCHIVE, words).replace("s3://acme-backups/shop", "./archive")

    Path("shop.py").write_text("class Order:\n    def pay(self): self.status = 'paid'\n")
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "production.keys"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "home"))
    (port,) = free_ports(1)
    with running(f"{local('concoord replica')} -a 127.0.0.1 -p {port} --archive-interval 0.3"):
        until(lambda: answers(f"http://127.0.0.1:{port}/readyz"))
        shell(f"concoord call --class Order --name a17 pay -b 127.0.0.1:{port}")
        until(lambda: "paid" in shell("concoord export --backup ./archive || true"))
    assert list(Path("home").iterdir())

    monkeypatch.setenv("CONCOORD_KEY_FILE", str(tmp_path / "key"))
    with Cluster(tmp_path, "--data-dir=./test") as test:
        test.start("shop.Order")
        restore = local("--trust").replace("test.example.com:14000", test.bootstrap)
        assert "--trust" in shell(f"! {restore.replace(' --trust', '')} 2>&1")
        shell(restore)
        assert "paid" in test.ask("export", "Order")


def test_history_of_etcd_is_limited_and_the_url_of_a_replica_is_deleted(tmp_path: Path) -> None:
    def info() -> dict:
        return json.loads(cluster.ask("call", "--class", "Keyspace", "--name", "etcd", "info"))

    def run_on_cluster(command: str) -> None:
        cluster.ask(*shlex.split(command.replace("10.0.0.1:14000", cluster.bootstrap))[1:])

    def has_url() -> bool:
        return f"url {cluster.bootstrap}" in dict(info()["settings"])

    with Cluster(tmp_path, "--data-dir=./replica") as cluster, reserved_port() as port:
        cluster.start(COUNTER, 1, "--etcd", f"127.0.0.1:{port}")
        until(has_url)
        run_on_cluster(commands(ETCD, "limit_history"))
        assert info()["history_limit"] == 1 << 30
        cluster.restart("-o", COUNTER)
        assert has_url()
        run_on_cluster(commands(ETCD, "configure"))
        assert not has_url()


def test_keys_for_route_53_are_stored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    store_id, store_key, _ = commands(DNS, "route53id").splitlines()
    shell(f"{store_id}\necho invented | {store_key}")
    stored = Path("concoord/CONFIG").read_text().splitlines()
    assert stored == ["AWS_ACCESS_KEY_ID=ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY=invented"]


def test_options_for_clouds_and_containers_are_accepted() -> None:
    """Check the words that other tests must replace, and the replica that would need Route 53.

    The parser checks the options and their values before it reaches a final `--help`.
    """
    pages = ARCHIVE, DNS, "docs/guide/compose.md", "docs/guide/kubernetes.md"
    text = "".join(block for page in pages for block in blocks(page, "console"))
    found = re.findall(
        r"(?:concoord|--rm replica1) ((?:replica|(?:snapshot )?restore) .*)",
        text.replace("\\\n", ""),
    )
    lines = [line for line in found if re.search("s3://|--at 1h| -r$", line)]
    assert len(lines) >= 7
    for line in lines:
        assert "Usage:" in subprocess.check_output(
            ["concoord", *shlex.split(line), "--help"], text=True
        )
    shell("! concoord restore ./archive --at never --help")
    shell("! concoord replica --no-such-option --help")

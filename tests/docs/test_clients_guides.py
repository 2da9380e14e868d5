"""Runs the examples of the pages on HTTP, etcd's API, Tooz and limits.

Each server gets a free port of 127.0.0.1 in place of the address that its page shows.
`tests/http` and `test_rust_example.py` run the other examples for clients.
"""

from __future__ import annotations

import base64
import contextlib
import json
import re
import shlex
import shutil
import ssl
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import httpx
import pytest
from support import cluster as processes
from support.dev import Dev
from support.needs import require
from support.pages import blocks, run, run_program
from support.paths import ROOT
from support.servers import reserved_port
from support.waiting import until

from concoord import Session
from concoord.testing import COUNTER, Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

ETCD = "docs/guide/etcd.md"
HTTP = "docs/guide/http.md"


class Shell(contextlib.ExitStack):
    """Runs commands with replaced addresses, and ends the processes that it has started."""

    def __init__(self) -> None:
        super().__init__()
        self.replacements: dict[str, str] = {}

    def port(self) -> int:
        return self.enter_context(reserved_port())

    def adapt(self, command: str) -> str:
        for old, new in self.replacements.items():
            command = command.replace(old, new)
        return command

    def run(self, command: str) -> str:
        """Run a command, which must succeed. Return all that it has printed."""
        words = ["bash", "-ec", self.adapt(command)]
        done = subprocess.run(
            words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )
        print(words[-1], done.stdout, sep="\n")
        assert done.returncode == 0
        return done.stdout

    def start(self, command: str) -> subprocess.Popen[str]:
        words = ["bash", "-c", f"exec {self.adapt(command)}"]
        process = self.enter_context(subprocess.Popen(words, stdout=subprocess.PIPE, text=True))
        self.callback(process.terminate)
        return process

    def start_replica(self, command: str) -> None:
        assert self.start(command).stdout.readline().endswith("connected.\n")


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))  # for the option -w
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))  # no other cluster uses the key
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with Shell() as shell:
        yield shell


def block_with(page: str, words: str) -> str:
    (block,) = (it for it in blocks(page, "console") if words in it)
    return block.replace("\\\n", "")


def commands(page: str, words: str) -> list[str]:
    """Return the commands of the only block with these words, without prompts and comments."""
    return re.findall(r"(?m)^ *\w*\$ (.*?)(?: +# .*)?$", block_with(page, words))


def start_dev(command: str) -> Dev:
    program, subcommand, *words = shlex.split(command)
    assert (program, subcommand) == ("concoord", "dev")
    return Dev(Path.cwd(), *words)


def create_certificates(*names: str) -> None:
    """Write `ca.crt`, and for each name a certificate of 127.0.0.1 with its key."""
    require("openssl")

    def create(name: str, options: str) -> None:
        new = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        command = f"{new} -subj /CN={name} -out {name}.crt -keyout {name}.key {options}"
        subprocess.run(command.split(), check=True, capture_output=True)

    create("ca", "-addext keyUsage=keyCertSign")
    leaf = "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    for name in names:
        create(name, f"-CA ca.crt -CAkey ca.key {leaf}")


def test_gateway_serves_a_cluster_under_its_public_name(shell: Shell) -> None:
    create_certificates("server")
    Path("server.crt").rename("chain.pem")
    Path("server.key").rename("key.pem")
    dev = shell.enter_context(Dev(Path.cwd()))
    port = shell.port()
    shell.replacements = {"10.0.0.1:14000": dev.bootstrap, "0.0.0.0:8140": f"127.0.0.1:{port}"}
    shell.start(*blocks(HTTP, "sh")).stdout.readline()
    reply = httpx.get(
        f"https://127.0.0.1:{port}/v1/call/Counter/get",
        headers={"Host": "api.example.com", "Authorization": f"Bearer {dev.token}"},
        verify=ssl.create_default_context(cafile="ca.crt"),
        timeout=60,
    )
    assert reply.json() == {"result": 0}


# Node has no `EventSource`. A long test in `test_event_streams.py` runs the example in Chromium.
BROWSER = """
const assert = require("node:assert");
const gateway = "https://gateway", token = "T", shown = [], sources = [], timers = [];
const show = (value) => shown.push(value);
const location = { reload: () => shown.push("reload") };
const setTimeout = (callback, _, ...values) => timers.push(() => callback(...values));
class EventSource {
  static CLOSED = 2;
  listeners = {};
  constructor(url) { this.query = new URL(url).searchParams; sources.push(this); }
  addEventListener(name, listener) { this.listeners[name] = listener; }
  fail(readyState) { this.readyState = readyState; this.onerror(); timers.pop()?.(); }
}
"""

STREAMS = """
sources[0].listeners.ready({ lastEventId: "1" });
sources[0].fail(0);  // The browser reconnects by itself.
assert.equal(sources.length, 1);
sources[0].fail(EventSource.CLOSED);
sources[1].onmessage({ lastEventId: "2", data: '["put","A7","Ada"]' });
sources[1].fail(EventSource.CLOSED);
sources[2].listeners.lost();
assert.deepEqual(sources.map((it) => it.query.get("after")), [null, "1", "2"]);
assert(sources.every((it) => it.query.get("lost_event") === "true"));
assert.deepEqual(shown, [["put", "A7", "Ada"], "reload"]);
"""


def test_script_for_browsers_continues_after_errors_and_reloads_after_a_loss() -> None:
    if not shutil.which("node"):
        pytest.skip("needs node")
    Path("page.cjs").write_text("".join([BROWSER, *blocks(HTTP, "javascript"), STREAMS]))
    subprocess.run(["node", "page.cjs"], check=True)


@pytest.fixture
def _etcd_programs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Put `etcd` and `etcdctl` on the PATH. The first use downloads them."""
    folder = ROOT / "target/etcd/bin"
    if not (folder / "etcd").exists() and not shutil.which("apt-get"):
        pytest.skip("needs etcdctl")
    subprocess.run([ROOT / "scripts/lib/etcd-programs", "etcd"], check=True)
    monkeypatch.setenv("PATH", str(folder), prepend=":")


@pytest.mark.long
@pytest.mark.usefixtures("_etcd_programs")
def test_etcdctl_and_curl_use_the_cluster_and_keys_move_in(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("curl")
    start, put, curl = commands(ETCD, "concoord dev")
    dev = shell.enter_context(start_dev(start.replace("--etcd", "--etcd=0")))
    url = re.search(r"etcd: +([^\s,]+)", dev.output)[1]
    old, peer = (f"http://127.0.0.1:{shell.port()}" for _ in range(2))
    shell.replacements = {
        "http://127.0.0.1:2379": url,
        "http://10.0.0.9:2379": old,
        "10.0.0.1:14000": f"{dev.bootstrap} --key {dev.key_file}",
    }

    options = f"--listen-client-urls {old} --advertise-client-urls {old} --listen-peer-urls {peer}"
    options += f" --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
    shell.start(f"etcd {options} --log-level error")
    until(lambda: "OK" in shell.run(f"etcdctl --endpoints {old} put /old 1 || true"))
    shell.run(f"etcdctl --endpoints {old} put /older 2")
    for _ in range(2):
        shell.run(f"etcdctl --endpoints {old} lease grant 1000")
    copied = shell.run(*commands(ETCD, "etcd import"))
    shown = block_with(ETCD, "etcd import").partition("\n")[2]
    assert re.sub(r"\d[\d,]*", "N", copied) == re.sub(r"\d[\d,]*", "N", shown)

    monkeypatch.setenv("ETCDCTL_ENDPOINTS", url)
    assert shell.run("etcdctl get /old") == "/old\n1\n"
    assert f"{put}\n{shell.run(put)}$" in block_with(ETCD, "concoord dev")
    (entry,) = json.loads(shell.run(f"{curl} --silent"))["kvs"]
    assert base64.b64decode(entry["value"]) == b"fast"
    create, put_with_token = commands(ETCD, "patroni.token")
    shell.run(create)
    assert shell.run(put_with_token) == "OK\n"

    shell.run("etcdctl user add root:old; etcdctl auth enable")
    shell.run("echo new | etcdctl --user root:old user passwd root --interactive=false")
    assert shell.run("etcdctl --user root:new put /a 1") == "OK\n"
    assert "authentication failed" in shell.run("! etcdctl --user root:old put /a 2")
    assert "user name is empty" in shell.run("! etcdctl put /a 2")


@pytest.mark.long
@pytest.mark.usefixtures("_etcd_programs")
def test_tokens_and_certificates_give_rights_to_prefixes(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_certificates("server", "apiserver", "other")
    address = f"127.0.0.1:{shell.port()}"
    counter = f"-o concoord.object.counter.Counter -a 127.0.0.1 -p {shell.port()}"
    shell.replacements = {"…": counter, ":2379": address}
    shell.start_replica(*commands(ETCD, "--etcd-trusted-ca-file"))
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", f"https://{address}")
    monkeypatch.setenv("ETCDCTL_CACERT", "ca.crt")
    apiserver, other = (f"etcdctl --cert {it}.crt --key {it}.key" for it in ("apiserver", "other"))
    assert shell.run(f"{apiserver} put /config/a 1") == "OK\n"
    assert shell.run(f"{other} get /config/a") == "/config/a\n1\n"
    assert "permission denied" in shell.run(f"! {other} put /config/a 2")

    create, put = commands(ETCD, "patroni.token")
    shell.run(create)
    assert shell.run(put) == "OK\n"
    assert "permission denied" in shell.run(f"! {put.replace('/service/', '/config/')}")


@pytest.mark.long
@pytest.mark.usefixtures("_etcd_programs")
def test_token_of_patroni_writes_at_both_database_hosts(shell: Shell) -> None:
    create_certificates("db1", "db2")
    for host in "10.0.0.1", "10.0.0.2", "10.0.0.3":
        port = shell.port()
        shell.replacements[f"{host} -p 14000"] = f"127.0.0.1 -p {port}"
        shell.replacements[f"{host}:14000"] = f"127.0.0.1:{port}"
        shell.replacements[f"{host}:2379"] = f"127.0.0.1:{shell.port()}"
    *replicas, create = commands(ETCD, "--witness")
    for replica in replicas:
        shell.start_replica(replica)
    assert "witness" in shell.run("concoord members -b 10.0.0.1:14000")
    token = re.search(r"concoord-token-\S+", shell.run(create))[0]
    settings = dict(re.findall(r"(?m)^  (\w+): (.*)", *blocks(ETCD, "yaml")))
    for host in settings["hosts"].split(","):
        options = f"--endpoints {settings['protocol']}://{host} --user {settings['username']}"
        put = f"ETCDCTL_PASSWORD={token} etcdctl {options} --cacert ca.crt put /service/a 1"
        assert shell.run(put) == "OK\n"


def test_history_of_etcd_is_limited_and_the_url_of_a_replica_is_deleted(tmp_path: Path) -> None:
    def info() -> dict:
        return json.loads(cluster.ask("call", "--class", "Keyspace", "--name", "etcd", "info"))

    def run_on_cluster(command: str) -> None:
        cluster.ask(*shlex.split(command.replace("10.0.0.1:14000", cluster.bootstrap))[1:])

    def has_url() -> bool:
        return f"url {cluster.bootstrap}" in dict(info()["settings"])

    with processes.Cluster(tmp_path, "--data-dir=./replica") as cluster, reserved_port() as port:
        cluster.start(COUNTER, 1, "--etcd", f"127.0.0.1:{port}")
        until(has_url)
        run_on_cluster(*commands(ETCD, "limit_history"))
        assert info()["history_limit"] == 1 << 30
        cluster.restart("-o", COUNTER)
        assert has_url()
        run_on_cluster(*commands(ETCD, "configure"))
        assert not has_url()


def test_tooz_example_holds_its_lock(tmp_path: Path) -> None:
    pytest.importorskip("tooz")
    _, example = blocks(ETCD, "python")
    assert run([example], COUNTER, tmp_path / "example.py") == "one at a time\n"


@pytest.mark.long
def test_each_customer_is_in_one_of_two_clusters() -> None:
    Path("invoices.py").write_text(blocks("docs/tutorial.md", "python")[0])
    (example,) = blocks("docs/limits.md", "python")
    with Cluster(1, "invoices.Invoices") as a, Cluster(1, "invoices.Invoices") as b:
        example = example.replace("10.0.1.1,10.0.1.2,10.0.1.3", a.address)
        example = example.replace("10.0.2.1,10.0.2.2,10.0.2.3", b.address)
        assert "10.0." not in example
        # The page's timeout would make the test depend on the speed of the machine.
        example = example.replace("timeout=5", "timeout=60")
        run_program(example, "for name in 'carol', 'bob': invoices_of(name).issue(name, 100)")
        for cluster, customer in (a, "carol"), (b, "bob"):
            with contextlib.closing(Session(cluster.address)) as session:
                assert [name for name in session.objects("invoices.Invoices") if name] == [customer]

"""Runs the shell commands of the guides to building, in the words of the pages.

Each server gets a free port of 127.0.0.1 in place of the address that its page shows.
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
from support.dev import Api, Dev
from support.machine import Machine
from support.needs import require
from support.packages import Tea, kill_after_call
from support.pages import blocks, run_program
from support.paths import ROOT
from support.servers import accepts, reserved_port
from support.waiting import until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.folders import Project

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

ETCD = "docs/guide/etcd.md"
FOLDER = "docs/guide/folder.md"
HTTP = "docs/guide/http.md"
ORIGINAL = "docs/guide/original.md"
UPGRADE = "docs/guide/upgrade.md"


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

    def start_console(self, command: str) -> Api:
        link = self.start(f"{command} --port=0").stdout.readline()
        return Api(*re.search(r"(http://\S+)/#token=(\S+)", link).groups())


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


def assert_shows(page: str, words: str, output: str) -> None:
    """Compare the output with the output on the page, where `...` stands for any text."""
    shown = block_with(page, words).partition("\n")[2].replace("/srv/shop", str(Path.cwd()))
    assert re.fullmatch(".*".join(map(re.escape, shown.split("..."))), output, re.DOTALL)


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


def test_cluster_commands_of_the_cheat_sheet_work(shell: Shell) -> None:
    page = "docs/cheat-sheet.md"
    table = re.findall(r"(?m)^\| `(concoord .*?)` \|", (ROOT / page).read_text())
    dev, replica, status, upgrade, top, console = table
    bank = blocks(page, "python")[0]
    Path("bank.py").write_text(bank)
    with start_dev(dev) as started:
        assert len(started.bootstrap.split(",")) == 3
        assert "bank.Account" in json.dumps(started.ask("GET", "status"))

    ports = [shell.port() for _ in range(3)]
    addresses = shell.replacements["$CLUSTER"] = ",".join(f"127.0.0.1:{it}" for it in ports)
    for port in ports:
        shell.start(replica.replace("14000", f"{port} -a 127.0.0.1").replace("DIR", f"./{port}"))
    until(lambda: "survives the failure of any one replica" in shell.run(f"{status} || true"))
    Path("bank.py").write_text(f"{bank}\n    def answer(self):\n        return 42\n")
    shell.run(upgrade)
    program = f"""
import bank, concoord
db = concoord.open("{addresses}")
print(db.get(bank.Account, "ada", email="ada@example.org").answer())
"""
    assert run_program(program) == "42\n"
    assert "bank.Account.answer" in shell.run(f"{top} --interval 0.1s")
    assert "ada" in json.dumps(shell.start_console(console).ask("GET", "objects"))


def test_folder_is_shown_saved_and_restored(shell: Shell) -> None:
    cart, add_tea = blocks(FOLDER, "python")
    Path("shop.py").write_text(cart)
    assert run_program(add_tea) == "1\n"
    objects, console = commands(FOLDER, "concoord console")
    assert "shop.Cart" in shell.run(objects)
    with Shell() as terminal:
        assert "ada" in json.dumps(terminal.start_console(console).ask("GET", "objects"))

    shell.run(*commands(FOLDER, "snapshot save"))
    assert [run_program(add_tea) for _ in range(2)] == ["2\n", "3\n"]
    assert_shows(FOLDER, "restore monday", shell.run(*commands(FOLDER, "restore monday")))
    assert run_program(add_tea) == "2\n"
    shell.run(*commands(FOLDER, "restore data/"))
    assert run_program(add_tea) == "4\n"


def test_folder_of_a_killed_replica_repeats_its_calls_after_an_update(
    shell: Shell, project: Project, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    cart, add_tea = blocks(FOLDER, "python")
    package = Tea(project, monkeypatch)
    project.write("shop.py", f"import tea\n{cart}")
    monkeypatch.chdir(tmp_path.parent)  # The kill ends all processes in the project's folder.
    opening, _, call = add_tea.partition("print")
    count = int(kill_after_call(project, opening, call.partition("  #")[0]))
    package.install("2.0.0")
    (command,) = commands(FOLDER, "--repeat-calls")
    assert "concoord upgrade --repeat-calls -b" in project.error(add_tea)
    shell.run(f"cd {project.folder}; {command}")
    assert project.output(add_tea) == str(count + 1)


def test_classes_of_a_cluster_are_changed_added_renamed_and_removed(shell: Shell) -> None:
    first, _, migrating, _ = blocks(UPGRADE, "python")
    port = shell.port()
    shell.replacements = {"14000": str(port), "$CLUSTER": f"127.0.0.1:{port}"}

    def run(command: str) -> str:
        return shell.run(f"{command} -b $CLUSTER")

    Path("hits.py").write_text(first)
    replica, call = commands(UPGRADE, "concoord replica")
    shell.start_replica(replica)
    assert block_with(UPGRADE, "concoord replica").endswith(f"{call}\n{run(call)}")

    Path("hits.py").write_text(first.replace("+= 2", "+= 1"))
    check, upgrade, call = commands(UPGRADE, "concoord check")
    shell.run(check)
    run(upgrade)
    assert block_with(UPGRADE, "concoord check").endswith(f"{call}\n{run(call)}")

    # This replica has the environment of the command, so there is nothing to wait for.
    Path("hits.py").write_text(migrating)
    assert "pages" in shell.run(*commands(UPGRADE, "--wait"))
    assert run(call) == "4\n"

    run(*commands(UPGRADE, "--packages patch"))
    run("concoord upgrade hits.Hits --packages exact")

    Path("invoices.py").write_text(blocks("docs/tutorial.md", "python")[0])
    run(*commands(UPGRADE, "Invoices Schedule"))
    assert run("""concoord call --class Invoices issue '["Ada", 1]'""") == "1\n"
    run("concoord objects list Schedule")

    Path("hits.py").unlink()
    Path("stats.py").write_text(migrating.replace("Hits", "Visits"))
    run(*commands(UPGRADE, "--rename"))
    assert run(f"{call} --class hits.Hits") == "5\n"

    run(*commands(UPGRADE, "--delete-objects"))
    objects = run("concoord objects")
    assert ("stats.Visits" in objects, "Invoices" in objects) == (True, False)


def test_service_sells_tea_and_its_worker_records_the_payment(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("curl")
    page = "docs/guide/service.md"
    shop, tasks, *web, _ = blocks(page, "python")
    for file, source in ("shop.py", shop), ("tasks.py", tasks), ("web.py", "\n".join(web)):
        Path(file).write_text(source)
    dev, worker, server = commands(page, "uvicorn")
    monkeypatch.setenv("CLUSTER", shell.enter_context(start_dev(dev)).bootstrap)
    port = shell.port()
    shell.replacements = {"localhost:8000": f"127.0.0.1:{port}"}
    shell.start(worker)
    shell.start(f"{server} --port {port} --no-access-log")
    until(lambda: accepts(port))
    purchase = commands(page, "curl")
    assert '"cents":900' in shell.run("\n".join(purchase))
    until(lambda: '"status":"paid"' in shell.run(purchase[-1]))


def test_django_server_shows_the_product(shell: Shell) -> None:
    page = "docs/how-to/django.md"
    shell.run("python -m django startproject mysite .")
    for example in blocks(page, "python"):
        with open(re.match(r"# (\S+\.py)", example)[1], "a") as file:
            file.write(example)
    create, server = commands(page, "runserver")
    shell.run(create)
    port = shell.port()
    shell.start(f"{server} 127.0.0.1:{port} --noreload")
    until(lambda: accepts(port))
    assert httpx.get(f"http://127.0.0.1:{port}/products/tea", timeout=60).text == '{"left": 3}'


def test_gateway_serves_the_cluster_of_the_recipes_under_its_public_name(shell: Shell) -> None:
    create_certificates("server")
    Path("server.crt").rename("chain.pem")
    Path("server.key").rename("key.pem")
    dev = shell.enter_context(start_dev(*commands("docs/recipes/README.md", "dev")))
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


def test_two_name_servers_share_the_port_of_dns() -> None:
    *replicas, dig = commands(ORIGINAL, "dig")
    with Machine() as machine:
        for replica in replicas:
            machine.start("ann", replica)
        until(lambda: {"14000", "14001"} <= set(re.findall(r"1400\d", machine.run("ann", dig))))


def test_keys_of_route_53_are_stored_and_its_option_is_known(
    shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    identifier, key, replica = commands(ORIGINAL, "route53id")
    shell.run(f"{identifier}; echo made-up | {key}")
    stored = Path("concoord/CONFIG").read_text().split()
    assert sorted(stored) == ["AWS_ACCESS_KEY_ID=ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY=made-up"]
    # This replica would write to Amazon. The parser refuses an unknown option before `--help`.
    assert "Usage:" in shell.run(f"{replica} --help")
    assert "--unknown" in shell.run(f"! {replica} --unknown --help")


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

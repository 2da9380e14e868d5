"""`concoord dev`, the tutorial, and the monitoring files."""

from __future__ import annotations

import contextlib
import doctest
import json
import re
import signal
import socket
import subprocess
import sys
import threading
import urllib.request
from pathlib import Path

import pytest
from support.cluster import request
from support.dev import CONCOORD, Dev
from support.needs import require
from support.pages import blocks
from support.paths import ROOT
from support.waiting import until

import concoord
from concoord._concoord import IS_PORTABLE
from concoord.exception import RefusedError
from concoord.proxy.jobs import Jobs
from concoord.proxy.ratelimiter import RateLimiter
from concoord.proxy.schedule import Schedule

TUTORIAL = "docs/tutorial.md"
ADDRESSES = "127.0.0.1:14000,127.0.0.1:14001,127.0.0.1:14002"
ALERTS = ROOT / "deploy/monitoring/alerts.yml"
DASHBOARD = ROOT / "deploy/monitoring/grafana.json"


def processes_in(folder: Path) -> list[Path]:
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        # It may end meanwhile.
        with contextlib.suppress(OSError):
            if (process / "cwd").readlink() == folder:
                found.append(process)
    return found


def run_examples(examples: list[str], dev: Dev, variables: dict) -> None:
    text = "".join(examples).replace(ADDRESSES, dev.bootstrap)
    test = doctest.DocTestParser().get_doctest(text, {}, TUTORIAL, None, 0)
    test.globs = variables
    failed, attempted = doctest.DocTestRunner().run(test, clear_globs=False)
    assert (failed, attempted > 0) == (0, True)


def run_in_new_python(folder: Path, *examples: str) -> None:
    (folder / "examples.txt").write_text("".join(examples))
    subprocess.run([sys.executable, "-B", "-m", "doctest", "examples.txt"], cwd=folder, check=True)


@pytest.mark.long
@pytest.mark.pages
def test_tutorial_works_as_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    source, new_method = blocks(TUTORIAL, "python")
    first_calls, changed, locked, moved, failover = blocks(TUTORIAL, "pycon")
    start, restore = (block.split()[2:] for block in blocks(TUTORIAL, "console"))
    file = tmp_path / "invoices.py"
    file.write_text(source)
    run_in_new_python(tmp_path, first_calls)
    source = f"{source}\n{new_method}"
    file.write_text(source)
    run_in_new_python(tmp_path, changed, locked)

    variables = {}
    with Dev(tmp_path, *start[1:]) as dev:
        restore[restore.index("127.0.0.1:14000")] = dev.bootstrap.split(",")[0]
        subprocess.run([*CONCOORD, *restore], cwd=tmp_path, check=True)
        run_examples([moved], dev, variables)
        assert dev.ask("GET", "objects/Invoices")["state"] == "3 issued, 1 unsent"

        threading.Timer(1, dev.ask, ["POST", f"members/{dev.leader()}/kill"]).start()
        run_examples([failover], dev, variables)
        assert "restarts in" in dev.log()
        until(lambda: all(member["status"] for member in dev.ask("GET", "status")["members"]))

        file.write_text(f"{source}\n    def mistake(")
        until(lambda: "still run the old version" in dev.log())
        file.write_text(source.replace("del self", "print(7); del self"))
        until(lambda: "now run the new version" in dev.log())
        variables["invoices"].mark_sent(3)
        until(lambda: re.search(r"\[\d+].* 7\n", dev.log()))
        variables["db"].close()
        del sys.modules["invoices"]


def test_dev_hosts_schedules_rate_limiters_and_jobs(tmp_path: Path) -> None:
    with Dev(tmp_path) as dev:
        with Schedule(dev.bootstrap, every="1h") as schedule:
            assert schedule.next_due() is not None
        with contextlib.closing(RateLimiter(dev.bootstrap, rate=1)) as limiter:
            assert limiter.remaining() == 1
        with Jobs(dev.bootstrap) as jobs:
            assert jobs.start("task").status() == "ready"


def write_class(file: Path, name: str, answer: object) -> None:
    method = f"    @concoord.readonly\n    def answer(self):\n        return {answer}\n"
    file.write_text(f"import concoord\nclass {name}:\n{method}")


def run_upgrade(dev: Dev, *words: str) -> None:
    """Run the command that `concoord dev` has printed. Its own upgrade may come first."""
    printed = re.search(r"`concoord (upgrade.*) module.Class`", dev.output)[1].split()
    command = [*CONCOORD, *printed, *words]
    until(lambda: subprocess.run(command, cwd=dev.folder, check=False).returncode == 0)


@pytest.mark.long
def test_dev_goes_back_to_earlier_files_unless_they_drop_a_constraint(tmp_path: Path) -> None:
    bank = tmp_path / "bank.py"

    def install(answer: int, members: str = "") -> None:
        count = dev.log().count("now run the new version")
        write_class(tmp_path / "edited", "Account", f"{answer}\n{members}")
        (tmp_path / "edited").replace(bank)
        until(lambda: dev.log().count("now run the new version") > count)

    write_class(bank, "Account", "1\n")
    with Dev(tmp_path, "bank.Account") as dev:
        install(2)
        install(1)
        install(3, "    email = None\n    by_email = concoord.Index('email', unique=True)")
        write_class(bank, "Account", "2\n")
        until(lambda: "bank.Account --force`" in dev.log())
        assert "drops the unique index bank.Account.by_email" in dev.log()
        assert dev.ask("POST", "call/Account/answer") == 3


@pytest.mark.long
def test_dev_shows_and_reloads_all_its_classes(tmp_path: Path) -> None:
    write_class(tmp_path / "bank.py", "Account", 1)
    write_class(tmp_path / "chat.py", "Room", 2)
    classes = "Map", "bank.Account", "Schedule", "Jobs", "chat.Room", "bank.Account"
    with Dev(tmp_path, *classes) as dev:
        code = re.search(r"import concoord.*?\n\n", dev.output, re.DOTALL)[0]
        assert re.findall(r"(\w+) = ", code) == ["db", "map", "account", "schedule", "jobs", "room"]
        code += "assert (account.answer(), room.answer()) == (1, 2)"
        command = [sys.executable, "-c", code]
        subprocess.run(command, cwd=tmp_path, check=True, stdout=subprocess.DEVNULL)

        write_class(tmp_path / "chat.py", "Room", "3 or id(self)")
        until(lambda: dev.ask("POST", "call/Room/answer") == 3)
        until(lambda: "chat.py" in dev.log().partition("concoord check found")[2])
        write_class(tmp_path / "bank.py", "Account", 4)
        until(lambda: dev.ask("POST", "call/Account/answer") == 4)


@pytest.mark.parametrize("first", [[], ["bank.Account"]])
@pytest.mark.long
def test_dev_follows_added_renamed_and_removed_classes(tmp_path: Path, first: list[str]) -> None:
    bank, chat = tmp_path / "bank.py", tmp_path / "chat.py"
    write_class(bank, "Account", 1)
    with Dev(tmp_path, *first) as dev:
        write_class(chat, "Room", 1)
        with pytest.raises(RefusedError, match=r"`concoord upgrade chat\.Room`"):
            concoord.connect(dev.bootstrap, cls="chat.Room")
        run_upgrade(dev, "bank.Account", "chat.Room")
        write_class(chat, "Room", 2)
        until(lambda: dev.ask("POST", "call/Room/answer") == 2)

        write_class(chat, "Channel", 2)
        until(lambda: "--rename chat.Room=" in dev.log())
        run_upgrade(dev, "--rename", "chat.Room=chat.Channel")
        run_upgrade(dev, "--remove", "bank.Account", "--delete-objects")
        bank.unlink()
        write_class(chat, "Channel", 3)
        until(lambda: dev.ask("POST", "call/Channel/answer") == 3)

        # A replica that restarts does not ask for the classes of the start.
        dev.ask("POST", f"members/{dev.leader()}/kill")
        until(lambda: "restarts in" in dev.log())

        def are_all_ready() -> bool:
            members = dev.ask("GET", "status")["members"]
            return all(member["status"] and member["status"]["ready"] for member in members)

        until(are_all_ready)
        assert "bank" not in dev.log().partition("restarts in")[2]


@pytest.mark.parametrize("end", [signal.SIGINT, signal.SIGKILL, signal.SIGHUP])
@pytest.mark.long_after(2)
def test_dev_leaves_nothing_behind(tmp_path: Path, end: signal.Signals) -> None:
    (tmp_path / "invoices.py").write_text(blocks(TUTORIAL, "python")[0])
    with Dev(tmp_path, "invoices.Invoices") as dev:
        dev.ask("POST", f"members/{dev.leader()}/pause")
        # One replica may be starting its next worker, or ending the last one.
        assert len(processes_in(tmp_path)) in {7, 8}
        dev.process.send_signal(end)
        # A killed process can't delete its folder.
        if end != signal.SIGKILL:
            assert dev.process.wait() == 0
            files = sorted(path.name for path in tmp_path.rglob("*"))
            assert files == ["invoices.py", "log", "tmp"]
        until(lambda: not processes_in(tmp_path))


@pytest.mark.default_ports
def test_replicas_take_the_named_port_and_the_next_free_ones(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 14901)):
        with Dev(tmp_path, ports=["--replica-port=14900", "--etcd=14899"]) as dev:
            assert re.findall(r":(\d+)", dev.bootstrap) == ["14900", "14902", "14903"]
            etcd = re.search("etcd: (.*)", dev.output)[1]
            assert re.findall(r":(\d+)", etcd) == ["14899", "14904", "14905"]
            assert "in use" not in dev.log()
        for port, problem in (14901, "bind to port 14901"), (65535, "3 free ports"):
            command = [*CONCOORD, "dev", f"--replica-port={port}"]
            result = subprocess.run(command, capture_output=True, text=True, check=False)
            assert result.returncode == 3
            assert re.search(f"{problem}.* --replica-port", result.stderr)


@pytest.mark.skipif(IS_PORTABLE, reason="only Linux can reserve a port for another process")
def test_port_stays_reserved_while_its_replica_is_dead(tmp_path: Path) -> None:
    with Dev(tmp_path, "--etcd=0") as dev, socket.socket() as other:
        # Unlike the replica's own port, this one has no closed connections that keep it in use.
        port = int(re.search(r"etcd: +http://127.0.0.1:(\d+)", dev.output)[1])
        dev.ask("POST", f"members/{dev.bootstrap.split(',')[0]}/kill")
        until(lambda: "restarts in" in dev.log())
        with pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", port))


@pytest.mark.cluster
def test_dev_reports_a_missing_class_once(tmp_path: Path) -> None:
    command = [*CONCOORD, "dev", "nothing.Nothing"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr.count("concoord: ")) == (4, 1)


@pytest.mark.long
def test_alerts_and_dashboard_are_valid(tmp_path: Path) -> None:
    require("promtool")
    panels = json.loads(DASHBOARD.read_text())["panels"]
    queries = [panel["targets"][0]["expr"].replace("$__rate_interval", "1m") for panel in panels]
    rules = [{"record": f"panel{n}", "expr": query} for n, query in enumerate(queries)]
    (tmp_path / "rules").write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    subprocess.run(["promtool", "check", "rules", ALERTS, tmp_path / "rules"], check=True)


@pytest.mark.long
def test_alerts_and_dashboard_use_metrics_that_are_measured(tmp_path: Path, bank) -> None:
    (tmp_path / "invoices.py").write_text(blocks(TUTORIAL, "python")[0])
    with Dev(tmp_path, "invoices.Invoices") as dev:
        leader = dev.leader()
        for method in ("issue", "issue", "invented"):
            dev.ask("POST", f"call/Invoices/{method}", ["Ada", 1])
        with urllib.request.urlopen(f"http://{leader}/metrics") as reply:
            metrics = reply.read().decode()
    used = set(re.findall(r"concoord_\w+", ALERTS.read_text() + DASHBOARD.read_text()))
    with_archive = metrics + request(bank.addresses[0], "GET", "/metrics")
    assert used <= set(re.findall(r"^\w+", with_archive, re.MULTILINE))
    assert '_count{class="invoices.Invoices",method="issue"} 2\n' in metrics
    assert "invented" not in metrics
    for name in ("apply", "turn", "disk_write"):
        assert re.search(rf"concoord_{name}_duration_seconds_count [1-9]", metrics)
    assert re.search("concoord_leader_changes_total [1-9]", metrics)
    reference = (ROOT / "docs/reference/metrics.md").read_text()
    assert [name for name in re.findall(r"# TYPE (\w+)", metrics) if name not in reference] == []

"""`concoord restore` replaces the data of a running cluster. `tests/docs` has the usual cases."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import sys

import pytest
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.folders import OPEN, SHOP, Project
from support.packages import Tea

pytestmark = pytest.mark.cluster

COUNTER = "concoord.object.counter.Counter"
MAP = "concoord.object.map.Map"
REFUSED = 8

# One record of this class is larger than a call, and the others fill several batches.
FILL = """
import os
with db.batch():
    for number in range(300):
        db.get(shop.Cart, str(number)).add(os.urandom(10_000))
for _ in range(3):
    cart.add(os.urandom(2_000_000))
"""


@pytest.fixture
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), DURABLE, NEVER_ALONE) as cluster:
        yield cluster


def add(cluster: Cluster, name: str) -> int:
    return int(cluster.ask("call", "--class=shop.Cart", f"--name={name}", "add", "[1]"))


@pytest.mark.long
def test_large_source_fills_a_cluster_without_classes(project: Project, cluster: Cluster):
    project.output(OPEN + FILL)
    cluster.start(COUNTER, 2)
    cluster.ask("quota", "--quota=2MiB")
    refused = cluster.run("restore", project.data, "-b", cluster.bootstrap)
    assert (refused.returncode, "Raise the quota" in refused.stderr) == (REFUSED, True)

    # Settings are no data, so this needs no --replace.
    cluster.ask("quota", "--quota=1GiB")
    assert "301 of shop.Cart" in cluster.ask("restore", project.data)
    assert (add(cluster, "ada"), add(cluster, "299")) == (4, 2)
    assert not list(cluster.folder.glob("before-restore-*"))
    cluster.compare()


@pytest.mark.long
def test_many_small_items_are_refused_above_the_memory_quota(project, cluster):
    fill = "db.get(concoord.proxy.Map, 'm').update({str(n): n for n in range(10_000)})"
    project.output(OPEN + "import concoord.proxy\n" + fill)
    cluster.start(COUNTER)
    # The items have far less than this as bytes, but not as objects.
    cluster.ask("quota", "--memory-quota=2MiB")
    for options in ["--dry-run"], []:
        refused = cluster.run("restore", project.data, *options, "-b", cluster.bootstrap)
        assert (refused.returncode, "--memory-quota" in refused.stderr) == (REFUSED, True)
    assert cluster.ask("call", "getvalue") == "0\n"


@pytest.mark.long
def test_code_that_the_replicas_cannot_run_changes_nothing(project, cluster, monkeypatch):
    tea = Tea(project, monkeypatch)
    project.write("shop.py", "import tea\n" + SHOP)
    project.output(OPEN + "cart.add(1)")
    cluster.start(COUNTER)
    cluster.ask("call", "increment")
    # Only the command's host has the package.
    cluster.environment["PYTHONPATH"] = str(project.folder / "site-packages")
    refused = cluster.run("restore", project.data, "--replace", "-b", cluster.bootstrap)
    assert refused.returncode == REFUSED, refused.stderr
    assert "can't run the code of the source" in refused.stderr
    assert "tea" in refused.stderr
    assert cluster.ask("call", "getvalue") == "1\n"
    tea.uninstall()


@pytest.mark.long
def test_restore_needs_the_key_a_signature_and_room_for_its_backup(cluster: Cluster):
    cluster.start(COUNTER)
    cluster.ask("call", "increment")
    cluster.ask("snapshot", "save", "one")
    cluster.ask("call", "increment")
    restore = "restore", "one", "--replace", "-b", cluster.bootstrap

    cluster.output("key", "client", "web", "--admin", "*", "-o", "web.token")
    assert "not an operator" in cluster.run(*restore, "--trust", "--key=web.token").stderr
    assert "must be saved first" in cluster.run(*restore, "--save-as=missing/two").stderr
    assert "exists already" in cluster.run(*restore, "--save-as=one").stderr
    old_key = json.loads(cluster.output("snapshot", "show", "one", "--json"))["signed_by"]
    cluster.ask("key", "rotate")
    cluster.ask("key", "remove", old_key)
    assert f"signed by the key {old_key}" in cluster.run(*restore).stderr
    assert cluster.ask("call", "getvalue") == "2\n"

    cluster.output(*restore, "--trust", "--save-as=two")
    assert cluster.ask("call", "getvalue") == "1\n"
    shutil.move(cluster.folder / "two", cluster.folder / "one")
    cluster.output(*restore)
    assert cluster.ask("call", "getvalue") == "2\n"


@pytest.mark.long
def test_leader_that_is_killed_during_the_upload_does_not_stop_it(project, cluster):
    project.output(OPEN + FILL)
    cluster.start(COUNTER, 3)
    leader = cluster.leader()
    restore = cluster.spawn(
        "restore", *cluster.program, "restore", project.data, "-b", cluster.bootstrap
    )
    cluster.until(lambda: "Uploading" in cluster.log("restore"))
    cluster.kill(leader)
    assert restore.wait() == 0, cluster.logs()
    cluster.serve([leader])
    cluster.compare()
    assert add(cluster, "ada") == 4


@pytest.mark.long
def test_ctrl_c_ends_the_command_also_after_a_conversion(project, cluster):
    project.output(OPEN + "cart.add(1)")
    cluster.start(COUNTER)
    cluster.ask("call", "increment")
    # Nobody reads this pipe, so the command waits while it saves the present data.
    os.mkfifo(cluster.folder / "pipe")
    words = "restore", project.data, "--replace", "--save-as=pipe", "-b", cluster.bootstrap
    restore = cluster.spawn("restore", *cluster.program, *words)
    # The replica tries the code after the conversion.
    cluster.until(lambda: "trial before a restore" in cluster.log(0))
    assert "into a temporary folder" in cluster.log("restore")
    restore.send_signal(signal.SIGINT)
    assert restore.wait(60) == 130
    assert cluster.ask("call", "getvalue") == "1\n"


WRITER = """
import concoord, sys
from concoord.exception import CallTimeoutError, SessionExpiredError
with concoord.Session(sys.argv[1]) as db:
    counter = db.get(concoord.proxy.Counter, "writes")
    while True:
        try:
            counter.increment()
            print(counter.getvalue(), flush=True)
        except (CallTimeoutError, SessionExpiredError):
            break
"""


def count_writes(cluster: Cluster) -> int:
    return int(cluster.ask("call", f"--class={COUNTER}", "--name=writes", "getvalue"))


@pytest.mark.long
def test_undo_brings_back_each_answered_write(project, cluster):
    project.output(OPEN + FILL)
    cluster.start(COUNTER, 3)
    with (cluster.folder / "answers").open("w") as answers:
        command = sys.executable, "-c", "import concoord.proxy" + WRITER, cluster.bootstrap
        writer = cluster.spawn("writer", *command, stdout=answers)
    cluster.until(lambda: count_writes(cluster) > 0)
    cluster.ask("restore", project.data, "--replace", "--save-as=undo")
    assert writer.wait(60) == 0, cluster.logs()
    answered = int((cluster.folder / "answers").read_text().split()[-1])
    assert count_writes(cluster) == 0
    cluster.ask("restore", "undo", "--replace")
    # The answer to the last write, or to the read after it, may have been lost.
    assert count_writes(cluster) - answered in (0, 1)


@pytest.mark.long
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP])
def test_cluster_opens_again_and_never_switches_if_the_command_stands_still(project, cluster, how):
    def increment(timeout):
        return cluster.run("call", "increment", f"--timeout={timeout}", "-b", cluster.bootstrap)

    project.output(OPEN + "cart.add(1)")
    cluster.start(COUNTER, 1, "--session-timeout=4s")
    cluster.ask("call", f"--class={MAP}", "put", json.dumps([1, "x" * 100_000]))
    # The backup does not fit into this pipe, so the command waits until the test reads it.
    os.mkfifo(cluster.folder / "pipe")
    words = "restore", project.data, "--replace", "--save-as=pipe", "-b", cluster.bootstrap
    restore = cluster.spawn("restore", *cluster.program, *words)
    with (cluster.folder / "pipe").open("rb") as pipe:
        pipe.read(1)
        assert cluster.ask("call", "getvalue") == "0\n"
        # On a slow machine, the timeout may come before the refusal.
        cluster.until(lambda: "is being restored" in increment("2s").stderr)
        restore.send_signal(how)
        assert increment("60s").returncode == 0
        restore.send_signal(signal.SIGCONT)
        pipe.read()
    assert restore.wait(60) != 0
    assert cluster.ask("call", "getvalue") == "1\n"


@pytest.mark.long
def test_queues_are_paused_until_the_printed_command(project, cluster):
    project.output(OPEN + "db.jobs('my mail').start('send')")
    assert project.command("snapshot", "save", "saved", "-b", "./data").returncode == 0
    cluster.start(COUNTER)
    restore = "restore", project.folder / "saved", "--trust", "-b", cluster.bootstrap
    advice = cluster.run(*restore).stderr
    assert "is paused" in cluster.run("jobs", "-b", cluster.bootstrap).stderr
    assert cluster.ask("calls", "list", "--json").strip() == "[]"
    cluster.output(*shlex.split(advice.partition("\n  concoord ")[2]))
    assert "is paused" not in cluster.run("jobs", "-b", cluster.bootstrap).stderr


def test_prepared_copy_is_deleted_when_all_processes_get_sigterm(project, cluster):
    stop = project.folder / "stop"
    waiting = f"import os\nwhile os.path.exists({str(stop)!r}):  # concoord: ignore\n    pass\n"
    project.write("shop.py", waiting + SHOP)
    project.output(OPEN + "db.jobs('mail').start('send')")
    assert project.command("snapshot", "save", "saved", "-b", "./data").returncode == 0
    cluster.start(COUNTER)
    (temporary := project.folder / "temporary").mkdir()
    cluster.environment["TMPDIR"] = str(temporary)
    # The replica that pauses the queues now waits for its worker.
    stop.touch()
    words = "restore", project.folder / "saved", "--trust", "-b", cluster.bootstrap
    process = cluster.spawn("restore", *cluster.program, *words)
    cluster.until(lambda: list(temporary.glob("concoord-scratch-*/data")))
    with open(f"/proc/{process.pid}/task/{process.pid}/children") as children:
        for child in children.read().split():
            os.kill(int(child), signal.SIGTERM)
    process.kill()
    stop.unlink()
    cluster.until(lambda: not list(temporary.glob("concoord-scratch-*")))

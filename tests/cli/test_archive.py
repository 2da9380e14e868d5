"""The archive in a folder. `tests/long/test_archive_in_s3.py` uses a bucket."""

import datetime
import http.server
import itertools
import json
import random
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.bank import ACCOUNT, JOBS, Bank
from support.paths import CONCOORD

from concoord.proxy.jobs import Jobs

NAMES = "abcdefgh"
SECRET = "not-for-the-log"


def transfer_until(bank, stop):
    """Return when each transfer was confirmed."""
    times, draws, durations = [], random.Random(1), [0]
    # On a busy machine, a fixed pause would leave a restarted replica no time to catch up.
    while not stop.wait(min(1, 0.03 + 3 * min(durations[-2:]))):
        source, to = draws.sample(NAMES, 2)
        start = time.monotonic()
        bank[source].transfer(to, draws.randint(1, 9), len(times))
        times.append(time.monotonic())
        durations.append(times[-1] - start)
    return times


def check_restored(bank):
    """Return the number of transfers."""
    accounts = {name: bank[name].summary() for name in NAMES}
    assert sum(balance for balance, _ in accounts.values()) == 100 * len(NAMES)
    assert all(balance == 100 + sum(amounts) for balance, amounts in accounts.values())
    rows = bank.json("objects", "find", "Account.by_balance")
    expected = sorted(([balance], name) for name, (balance, _) in accounts.items())
    assert [(it["key"], it["name"]) for it in rows if it["name"]] == expected
    numbers = sorted(itertools.chain(*(bank[name].numbers() for name in NAMES)))
    assert numbers == list(range(len(numbers)))
    jobs = bank.json("jobs", "list", "--limit", 100_000)
    assert sorted(int(it["id"]) for it in jobs) == numbers
    return len(numbers)


def lose_all_hosts(bank, count):
    bank.open("-o", JOBS)
    for name in NAMES:
        bank[name].book(0)
    first, stop = bank.archived(), threading.Event()

    def await_points():
        wanted = len(bank.points()) + count // 3 + 1
        bank.until(lambda: len(bank.points()) >= wanted)

    jobs = bank.enter_context(Jobs(bank.bootstrap, name="receipts"))
    jobs.task(name="send")(lambda job: job.step("mail", str))
    with ThreadPoolExecutor() as pool:
        transfers = pool.submit(transfer_until, bank, stop)
        try:
            with jobs.worker():
                for field in "one", "two":
                    await_points()
                    bank.kill(leader := bank.leader())
                    bank.serve([leader])
                    bank.edit("    note: str\n", f"    note: str\n    {field}: int = 0\n")
                    bank.ask("upgrade", ACCOUNT)
            await_points()
        finally:
            stop.set()
    lost_at, times = time.monotonic(), transfers.result()
    for n in range(3):
        bank.kill(n)
        shutil.rmtree(bank.folder / str(n))

    assert "can be restored" in bank.output("archive", "verify", bank.url)
    points, found = [it["time"] for it in bank.points() if it["time"] > first], []
    for n in range(count):
        at = points[n * (len(points) - 1) // (count - 1)]
        with Bank(bank.folder.parent / f"new{n}", interval=0) as new:
            new.environment |= bank.environment
            new.recover(bank.url, "--at", at)
            assert f"Using the point of {at}" in new.log(0)
            found.append(check_restored(new))
    assert found == sorted(found)
    # One interval, and one upload on a busy machine.
    assert found[0] < found[-1] >= sum(it < lost_at - 0.3 - 3 for it in times)


@pytest.mark.long
def test_each_point_restores_after_the_loss_of_all_hosts(tmp_path):
    with Bank(tmp_path / "old", size=3) as bank:
        lose_all_hosts(bank, 4)


@pytest.mark.long
def test_empty_replicas_wait_for_the_restore_of_their_archive(bank, tmp_path):
    bank["a"].book(1)
    bank.archived()
    bank.session.close()
    bank.kill(0)
    with Bank(tmp_path / "new", size=3) as new:
        assert new.launch(0, "replica", "-o", ACCOUNT).wait(60) == 2
        assert "concoord snapshot restore" in new.log(0)
        for n in range(3):
            new.launch(n, "replica", "-o", ACCOUNT, "-b", new.bootstrap)
        new.until(lambda: all("waits to join" in new.log(n) for n in range(3)))
        time.sleep(2)  # three founders would have begun by now
        status = [*CONCOORD, "status", "-b", new.bootstrap, "--timeout=0.5s"]
        advice = subprocess.run(status, capture_output=True, text=True, check=False).stderr
        assert ("snapshot restore" in advice, "concoord dev" in advice) == (True, False), advice
        new.stop(0)
        restore = "snapshot", "restore", bank.url, "--pause-jobs", "--no-serve"
        assert new.launch(0, *restore).wait(60) == 0, new.log(0)
        new.serve([0], "-o", ACCOUNT)
        new.connect()
        new.until(lambda: [it.get("ready") for it in new.status()["members"]] == [True] * 3)
        assert new["a"].summary()[0] == 101


def test_commands_read_the_last_point_before_a_time(bank):
    bank["a"].book(5, "first")
    at = bank.archived()
    bank["a"].wreck()
    bank.archived()
    assert bank.saved("a", "--at", at)["entries"]["0"]["note"] == "first"
    assert bank.saved("a", "--at", "now", "--path", "balance") == 0
    lines = bank.output("export", "Account", "--backup", bank.url, "--at", at).splitlines()
    assert json.loads(lines[0])["time"] == at
    assert json.loads(lines[0])["signed_by"]
    early = bank.run("export", "--backup", bank.url, "--at", "2 days ago")
    assert "has no point up to" in early.stderr
    assert "has all changes" in bank.ask("status")


def test_first_point_has_the_present_time(tmp_path):
    start = time.time()
    with Bank(tmp_path / "bank") as bank:
        bank.open()
        bank.archived()
        first = datetime.datetime.fromisoformat(bank.points()[0]["time"])
        assert first.timestamp() > start - 1


def test_idle_cluster_uploads_nothing_and_an_increment_has_only_changes(bank):
    bank["large"].book(1, "x" * 500_000)
    bank.archived()
    count = len(bank.points())
    bank["a"].book(1)
    bank.session.close()
    bank.archived()
    points = bank.points()
    assert 0 < sum(it["bytes"] for it in points[count:]) < 20_000
    time.sleep(1.5)
    assert bank.points() == points


def test_restored_copy_writes_beside_the_original(bank, tmp_path):
    bank["a"].book(1)
    at = bank.archived()
    with Bank(tmp_path / "copy") as copy:
        copy.recover(bank.url)
        assert "Tokens that were revoked since then work again" in copy.log(0)
        for each, amount in (bank, 10), (copy, 20):
            each["a"].book(amount)
            each.archived()
        assert bank.saved("a", "--at", at)["balance"] == 101
        refusal = bank.run("export", "--backup", bank.url).stderr
        for each, balance in (bank, 111), (copy, 121):
            each.url += "/" + each.status()["cluster"]
            assert each.url in refusal
            assert each.saved("a")["balance"] == balance


@pytest.mark.long
def test_restore_needs_the_key_keeps_existing_data_and_can_pause_queues(bank):
    bank.ask("upgrade", JOBS)
    bank["a"].transfer("b", 1, 0)
    at = bank.archived()
    bank["a"].wreck()
    bank.session.close()
    bank.stop(0)
    bank.output("key", "show", "--key", "other")
    for options, error in ([], "add --replace"), (["--key=other"], "use --trust"):
        assert bank.launch(0, "snapshot", "restore", bank.url, *options).wait(60) != 0
        assert error in bank.log(0)
    bank.recover(bank.url, "--at", at, "--replace", "--pause-jobs")
    assert bank["a"].summary() == (99, [-1])
    assert [(it["queue"], it["paused"]) for it in bank.json("jobs")] == [("receipts", True)]
    assert list(bank.folder.glob("0/replaced-*"))


def test_uploads_continue_after_an_outage_and_at_another_address(bank, tmp_path):
    bank.archived()
    archive = Path(bank.url)
    archive.rename(tmp_path / "away")
    archive.touch()
    bank["a"].book(1)
    bank.until(lambda: "ARCHIVE LATE" in bank.ask("status"))
    assert bank.metrics(0)["concoord_archive_failing"] == 1
    bank.session.close()
    bank.stop(0)
    bank.addresses[0] = f"{bank.host}:14007"
    bank.open()
    bank.until(lambda: "Not a directory" in bank.ask("status"))
    archive.unlink()
    shutil.copytree(tmp_path / "away", archive, dirs_exist_ok=True)
    bank.archived()
    assert bank.saved("a")["balance"] == 101
    assert "works again" in bank.log(0)


def test_start_with_an_empty_mount_point_is_logged(bank, tmp_path):
    bank["a"].book(1)
    bank.archived()
    assert "check that it is mounted" not in bank.log(0)
    bank.stop(0)
    Path(bank.url).rename(tmp_path / "unmounted")
    Path(bank.url).mkdir()
    bank.open()
    bank.until(lambda: "check that it is mounted" in bank.log(0))


def test_damage_is_reported_and_a_gap_gets_a_full_backup(bank):
    times = [bank["a"].book(1) or bank.archived() for _ in range(3)]
    file = sorted(Path(bank.url).glob("*/*/*.point"))[-2]
    file.write_bytes(file.read_bytes().replace(b"machine", b"Machine"))
    verified = bank.run("archive", "verify", bank.url)
    assert (verified.returncode, f"{file.name} is damaged" in verified.stdout) == (1, True)
    exported = bank.run("export", "--backup", bank.url)
    assert (exported.stdout, "is damaged. Try --at" in exported.stderr) == ("", True)
    assert bank.saved("a", "--at", times[0])["balance"] == 101
    file.unlink()
    bank.until(lambda: bank.points()[-1]["full"])
    assert bank.saved("a")["balance"] == 103
    assert "has lost a file" in bank.log(0)


def test_damaged_point_without_a_successor_hides_no_other_damage(bank):
    for _ in range(3):
        bank["a"].book(1)
        bank.archived()
    bank.session.close()
    bank.stop(0)
    *_, earlier, last = sorted(Path(bank.url).glob("*/*/*.point"))
    # A second attempt with the same parent, as after an upload that seemed to fail.
    shutil.copy(last, last.with_name(f"999999{last.name[6:]}"))
    for file in earlier, last:
        file.write_bytes(file.read_bytes().replace(b"machine", b"Machine"))
    report = bank.run("archive", "verify", bank.url).stdout
    assert all(f"{it.name} is damaged" in report for it in (earlier, last)), report


def test_pruning_takes_deleted_data_out_of_an_idle_archive(tmp_path):
    with Bank(tmp_path / "bank", "--archive-keep=2s", url=tmp_path / "bank/archive") as bank:
        bank.open()
        bank["a"].book(1, SECRET)
        bank.archived()
        assert bank.files_with(SECRET, "archive/**/*")
        bank["a"].wreck()
        bank.until(lambda: not bank.files_with(SECRET, "archive/**/*"))
        assert bank.saved("a")["balance"] == 0


@pytest.mark.cluster
@pytest.mark.parametrize("keep", ["90", "3m"])
def test_retention_that_may_mean_days_or_months_is_refused(tmp_path, keep):
    command = [*CONCOORD, "replica", f"--archive={tmp_path}", f"--archive-keep={keep}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "Write days as in 90d" in done.stderr


def test_status_names_a_leader_without_the_option(tmp_path):
    with Bank(tmp_path / "bank", interval=0) as bank:
        bank.open()
        bank.serve([1], "--archive", bank.url)
        status = bank.ask("status")
        assert "ARCHIVE STOPPED" in status
        assert f"{bank.addresses[0]} lacks --archive" in status


class Refusing(http.server.BaseHTTPRequestHandler):
    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(500 if "broken" in self.path else 403)
        self.end_headers()
        self.wfile.write(f"<Error><Code>Refused</Code>{self.headers}</Error>".encode())


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("missing/archive", "No such file"),
        ("0/archive", "outside of the data folder"),
        (f"s3://id:{SECRET}@bucket", "AWS_ACCESS_KEY_ID"),
        ("s3://bucket/path", "403 Forbidden: Refused"),
        ("s3://broken", "500 Internal Server Error"),
    ],
)
def test_new_replica_reports_why_it_cannot_archive(tmp_path, url, cause):
    server = http.server.HTTPServer(("127.0.0.1", 0), Refusing)
    threading.Thread(target=server.serve_forever).start()
    with server, Bank(tmp_path / "bank", url=url) as bank:
        bank.callback(server.shutdown)
        keys = "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"
        bank.environment |= dict.fromkeys(keys, SECRET) | {"NO_PROXY": "127.0.0.1"}
        bank.environment["AWS_ENDPOINT_URL_S3"] = f"http://127.0.0.1:{server.server_port}"
        assert bank.launch(0, "replica", "--debug", "-o", ACCOUNT).wait(60) != 0
        assert cause in bank.log(0)
        assert SECRET not in bank.log(0)


def test_restore_names_the_steps_for_a_snapshot_of_etcd(cluster, tmp_path):
    (file := tmp_path / "db").write_bytes(bytes(16) + bytes.fromhex("edda0ced02") + bytes(4096))
    assert "concoord etcd import" in cluster.run("snapshot", "restore", file).stderr

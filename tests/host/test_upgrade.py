"""`concoord upgrade`, and replicas that run the code of their cluster."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.ledger_site import FIRST, FIXED, Site, with_method, with_migration
from support.waiting import until

import concoord


@pytest.mark.long
def test_class_changes_under_load_without_a_failed_call(site: Site) -> None:
    site.form(3)
    with site.under_load() as ledger:
        # A fix.
        site.upgrade(FIXED)
        assert ledger.fee() == 1

        # A new method. `all` is no longer read-only.
        source = with_method("new(self)", "return 2").replace("@concoord.readonly", "")
        assert "ledger.Ledger.all is no longer read-only" in site.upgrade(source)
        with concoord.connect(site.address()) as new:
            assert new.new() == 2

        # A new attribute. The migration runs once, even if the command is repeated.
        priced = FIRST.replace("1 // 0", "self.price")
        migrated = with_migration("self.price = getattr(self, 'price', 0) + 3", source=priced)
        site.upgrade(migrated)
        assert "already runs" in site.upgrade(migrated)
        assert ledger.fee() == 3

        # A migration that fails on one replica.
        line = "self.price = {'0': 4, '1': 4}[os.getcwd()[-1]]"
        failing = with_migration(line, source=priced)
        output = site.upgrade(failing, code=8)
        place = f'File "ledger.py", line {len(failing.splitlines())}'
        for part in [f"failed on {site.address(2)}", place, line, "KeyError: '2'"]:
            assert part in output
        assert ledger.fee() == 3

        # A new helper module.
        site.write("dev", "FEE = 5\n", "tariff/fees.py")
        site.upgrade(with_method("fee(self)", "from tariff import fees", "return fees.FEE"))
        assert ledger.fee() == 5

        # The first version again.
        site.upgrade(FIRST, "--force")
        with pytest.raises(ZeroDivisionError):
            ledger.fee()


@pytest.mark.long
def test_parked_calls_timers_watches_and_locks_survive(site: Site) -> None:
    site.form(1)
    with (
        ThreadPoolExecutor() as threads,
        concoord.connect(site.address()) as holder,
        concoord.connect(site.address()) as waiter,
    ):
        changes = holder.watch()
        holder.acquire()
        waiting = threads.submit(waiter.acquire)
        next(changes), next(changes)
        holder.add_later(3600)
        refusal = site.upgrade(FIXED.replace("ring", "bell"), code=8)
        assert "a timer will call 'ring' of the Ledger object ''" in refusal
        site.upgrade(with_migration("self.add_later(0)"))
        until(lambda: holder.all() == ["timer"])
        # The first timer still exists.
        assert "a timer will call 'ring'" in site.upgrade(FIXED.replace("ring", "bell"), code=8)
        assert not waiting.done()
        holder.release()
        waiting.result(30)
        assert "add_later" in repr(next(changes))
        assert "release" in repr(next(changes))


@pytest.mark.long
def test_failed_upgrades_leave_the_old_class_running(site: Site) -> None:
    site.form(1)
    endless = with_migration("print('migrating')", "while True: pass")
    with site.under_load() as ledger:
        with site.begin_upgrade(endless) as command:
            until(lambda: "migrating" in site.log(0))
            command.send_signal(signal.SIGINT)
            command.communicate()
        until(lambda: "has cancelled the upgrade" in site.log(0))
        assert "in time" in site.upgrade(endless, "--timeout", "1", code=8)
        assert "SyntaxError" in site.upgrade(FIXED + "(", code=4)
        assert "would change ledger.py" in site.upgrade(FIXED, "--dry-run")
        for source, reason in [
            (with_migration("os._exit(1)"), "crashed during the migration"),
            (with_migration("self.items = lambda: self"), "can't be saved"),
            (with_migration("open('file', 'w')"), "NonDeterministicError"),
            (
                FIXED.replace("DLock()", "DLock(); self.new = len(self.items)"),
                "lack the attribute 'new'",
            ),
        ]:
            assert reason in site.upgrade(source, code=8)
        with pytest.raises(ZeroDivisionError):
            ledger.fee()


@pytest.mark.long
def test_restarted_replica_runs_the_code_of_the_cluster(site: Site) -> None:
    site.form(1)
    site.kill()
    site.write(0, "# Other lines.\n" * 3 + FIXED)
    site.start(0, "-o", "ledger.Ledger")
    assert "`concoord upgrade ledger.Ledger` switches" in site.log(0)
    with concoord.connect(site.address()) as ledger, pytest.raises(ZeroDivisionError) as raised:
        ledger.fee()
    assert "return 1 // 0" in str(raised.value.__cause__)

    site.upgrade(with_migration("self.add('migrated')"))
    site.kill()
    site.write(0, "(")
    site.start(0, "-o", "ledger.Ledger")
    with concoord.connect(site.address()) as ledger:
        assert (ledger.fee(), ledger.all()) == (1, ["migrated"])


@pytest.mark.long
def test_replica_that_missed_upgrades_migrates_or_installs_the_state(site: Site) -> None:
    site.form(3)
    with site.under_load():
        for failing in ["none", "2"]:
            site.kill(2)
            site.upgrade(with_migration(f"assert not os.getcwd().endswith('{failing}')"))
            site.start(2, "-b", site.address(0))
        until(lambda: "has taken the leader's state at entry" in site.log(2))


@pytest.mark.long
def test_backup_is_migrated_to_a_newer_class(site: Site) -> None:
    site.form(1)
    with concoord.connect(site.address()) as ledger:
        ledger.add("saved")
    site.command("dev", "snapshot", "save", "../backup", "-b", site.address()).communicate()
    site.kill()
    restore = ("snapshot", "restore", "../backup")
    site.start(1, words=restore)
    site.write(2, with_migration("self.add('migrated')"))
    site.start(2, "-o", "ledger.Ledger", words=restore)
    with concoord.connect(site.address(1)) as old, concoord.connect(site.address(2)) as new:
        assert (old.all(), new.all(), new.fee()) == (["saved"], ["saved", "migrated"], 1)
    site.write(3, with_migration("raise KeyError"))
    assert site.launch(3, "-o", "ledger.Ledger", words=restore).wait(60) == 1
    assert "raise KeyError" in site.log(3)


@pytest.mark.long
@pytest.mark.parametrize("has_outline", [True, False])
def test_backup_whose_own_code_does_not_run_is_not_read_by_position_unasked(
    site: Site, *, has_outline: bool
) -> None:
    def write(number: int, fields: str, last_line: str = "") -> None:
        shapes = f"import collections\nPoint = collections.namedtuple('Point', '{fields}')\n"
        site.write(number, shapes, "shapes.py")
        # A module that only a method imports gets no outline, the stored list of its fields.
        first_line = "import shapes\n" if has_outline else ""
        methods = with_method("draw(self)", "import shapes; self.point = shapes.Point(x=1, y=2)")
        methods = with_method("x(self)", "return self.point.x", source=methods)
        site.write(number, first_line + methods + last_line)

    # Only this Python runs the old code.
    site.write("", f'#!/bin/sh\nIS_OLD=1 exec {sys.executable} "$@"\n', "python")
    (old_python := site.folder / "python").chmod(0o755)
    write(0, "x y", "os.environ['IS_OLD']\n")
    site.start(0, "-o", "ledger.Ledger", f"--python={old_python}")
    with concoord.connect(site.address()) as ledger:
        ledger.draw()
    site.command("dev", "snapshot", "save", "../backup", "-b", site.address()).communicate()
    site.kill()

    restore = ("snapshot", "restore", "../backup", "-o", "ledger.Ledger")
    for number in 1, 2, 3:
        write(number, "y x")
    if has_outline:
        site.start(1, words=restore)
        site.start(2, "--by-position", words=restore)
        for number in 1, 2:
            with concoord.connect(site.address(number)) as outlined:
                assert outlined.x() == 1
        return
    assert site.launch(1, words=restore).wait(60) == 1
    for part in "KeyError: 'IS_OLD'", "--python OLD", "--by-position":
        assert part in site.log(1)
    site.start(2, f"--python={sys.executable}", f"--python={old_python}", words=restore)
    site.start(3, "--by-position", words=restore)
    with concoord.connect(site.address(2)) as named, concoord.connect(site.address(3)) as placed:
        assert (named.x(), placed.x()) == (1, 2)


@pytest.mark.long
def test_timer_does_not_overtake_a_call_that_waits_for_an_upgrade(site: Site) -> None:
    site.form(1)
    # The migration sets a timer, and ends after that is due.
    lines = ["print('migrating')", "self.add_later(8)", "while not os.path.exists('go'): pass"]
    with (
        concoord.connect(site.address()) as ledger,
        site.begin_upgrade(with_migration(*lines)) as command,
    ):
        until(lambda: "migrating" in site.log(0))
        threading.Timer(8, site.write, [0, "", "go"]).start()
        ledger.add("call")
        command.communicate()
        until(lambda: len(ledger.all()) == 2)
        assert ledger.all() == ["call", "timer"]


def test_class_can_get_its_own_snapshot_format(site: Site) -> None:
    site.form(1)
    source = with_method("__concoord_snapshot__(self)", "return self.items")
    source = with_method("__concoord_restore__(self, items)", "self.items = items", source=source)
    with site.under_load():
        site.upgrade(source)


def test_state_with_sets_is_saved_after_an_upgrade(site: Site) -> None:
    site.form(1)
    site.upgrade(with_migration("self.seen = {1, 2}"))
    until(lambda: not list(site.folder.glob("0/data/snapshot-1")))


def test_upgrade_does_not_wait_for_a_new_replica_that_needs_a_checkpoint(site: Site) -> None:
    with_set = FIRST.replace("[], DLock()", "[], DLock()\n        self.tags = {1}")
    site.write(0, with_set)
    site.start(0, "-o", "ledger.Ledger")
    with concoord.connect(site.address()) as ledger:
        ledger.add(1)
    # A migration must not call `time.sleep`.
    slow = with_migration("import select", "select.select([], [], [], 3)", source=with_set)
    with site.begin_upgrade(slow, "--timeout", "15") as upgrade:
        assert "Calls wait" in upgrade.stderr.readline()
        site.start(1, "-b", site.address(0))
        assert upgrade.wait() == 0, upgrade.stderr.read()


@pytest.mark.long
def test_flood_of_calls_waits_for_the_end_of_an_upgrade(site: Site) -> None:
    source = with_method("measure(self, data)", "return len(data)")
    site.write(0, source)
    site.start(0, "-o", "ledger.Ledger")
    slow = with_migration("import select", "select.select([], [], [], 4)", source=source)
    with concoord.connect(site.address()) as ledger, ThreadPoolExecutor(48) as threads:
        ledger.add(1)
        with site.begin_upgrade(slow, "--timeout", "30") as upgrade:
            assert "Calls wait" in upgrade.stderr.readline()
            assert set(threads.map(ledger.measure, [bytes(2 << 20)] * 48)) == {2 << 20}
            assert upgrade.wait() == 0, upgrade.stderr.read()


def test_replica_that_joins_through_a_witness_loads_the_code_first(site: Site) -> None:
    site.form(2)
    site.start(2, "--witness", "-b", site.address(0))
    assert site.launch(3, "-b", site.address(2), "--python", "/bin/false").wait(60) == 1
    assert "joined" not in site.log(3)
    site.start(4, "-b", site.address(2))
    # The witness knows no class, but must name the leader to a client of any.
    with concoord.connect(site.address(2), cls="ledger.Ledger") as ledger:
        assert ledger.add("x") == 1


def other_pythons() -> dict[int, str]:
    """Return the installed interpreters that the package supports, by their minor version."""
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    found = {}
    for minor in sorted(set(range(11, 20)) - {sys.version_info.minor}):
        name = f"python3.{minor}"
        for python in filter(None, [*pyenv.glob(f"versions/*/bin/{name}"), shutil.which(name)]):
            if subprocess.run([python, "-V"], capture_output=True, check=False).returncode == 0:
                found[minor] = str(python)
                break
    return found


@pytest.mark.long
@pytest.mark.timeout(600)
def test_python_changes_one_host_after_the_other(site: Site, tmp_path: Path) -> None:
    pythons = other_pythons()
    if not pythons:
        pytest.skip("only one version of Python is installed")
    # The extension module works with all of them.
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib" / "concoord").symlink_to(Path(concoord.__file__).parent)
    site.cluster.environment["PYTHONPATH"] = str(tmp_path / "lib")

    def restart_each(*pythons: str) -> None:
        for number in range(3):
            site.kill(number)
            site.start(number, "-b", site.address(), *(f"--python={each}" for each in pythons))

    site.form(3)
    with site.under_load() as ledger:
        newest = pythons[max(pythons)]
        assert f"Python: 3.{max(pythons)} needed" in site.upgrade(FIRST, "--python", newest, code=8)
        restart_each(sys.executable, *pythons.values())
        for minor, python in pythons.items():
            site.upgrade(FIRST, "--python", python)
            assert ledger.python() == minor
        assert {saved_python(site, n) for n in range(3)} == {f"3.{max(pythons)}"}
        restart_each(newest)
        assert "this would switch Python from" in site.upgrade(FIXED, code=8)


def saved_python(site: Site, number: int) -> str:
    """Wait until a replica has stored a checkpoint, and return the version of Python in it."""
    file = f"backup-{number}"
    saving = site.command("dev", "snapshot", "save", file, "-b", site.address(number))
    _, errors = saving.communicate()
    assert saving.returncode == 0, errors
    output, _ = site.command("dev", "snapshot", "show", "--json", file).communicate()
    return json.loads(output)["code"]["Python"]


def test_check_command_exits_with_14_for_findings(site: Site) -> None:
    for source, code in [(FIXED, 0), (with_method("pid(self)", "return os.getpid()"), 14)]:
        site.write("dev", source.replace("sys.version_info.minor", "0"))
        process = site.command("dev", "check", "ledger.Ledger")
        output = process.communicate()
        assert process.returncode == code, output


def test_timer_whose_method_the_old_class_lacks_blocks_no_upgrade(site: Site) -> None:
    lines = "self.gone = print", "concoord.call_later(3600, 'gone')", "del self.gone"
    site.write(0, with_method("mistake(self)", *lines))
    site.start(0, "-o", "ledger.Ledger")
    with concoord.connect(site.address()) as ledger:
        ledger.mistake()
    site.upgrade(FIXED)


@pytest.mark.long
def test_sentinel_keeps_its_identity_while_any_of_its_names_stays(site: Site) -> None:
    site.form(1)
    swap = "was, self.mark = vars(self).get('mark'), MISSING", "return was is MISSING"
    source = with_method("fee(self)", *swap)
    site.upgrade(f"ALIAS = MISSING = object()\n{source}")
    with concoord.connect(site.address()) as ledger:
        assert ledger.fee() is False
        site.upgrade(f"MISSING = object()\n{source}")
        assert ledger.fee() is True
        renamed = f"MISSING = object()\n{source}".replace("MISSING", "UNSET")
        assert "add `MISSING = NEW_NAME`" in site.upgrade(renamed, code=8)
        assert ledger.fee() is True

"""When `concoord.open` installs changed files, and what becomes of an interrupted upgrade."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import urllib.request
from typing import TYPE_CHECKING

import pytest
from support.folders import OPEN, SHOP, Terminal
from support.paths import CONCOORD
from support.servers import reserved_port
from support.waiting import until

import concoord
import concoord.aio

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.folders import Project

EDITED = SHOP.replace("return len(self.items)", "return 'new'")

# While the file `hold` exists, the replica can't load this code, so its upgrade stays pending.
HELD = """
import os, pathlib, select
if b"\\0replica\\0" in pathlib.Path(f"/proc/{os.getppid()}/cmdline").read_bytes():
    pathlib.Path("held").touch()
    while os.path.exists("hold"):
        select.select([], [], [], 0.02)
"""
TO_CENTS = """
    @concoord.migration(1)
    def to_cents(self):
        self.items = [100 * it for it in self.items]
"""


def opened_with(policy: str) -> str:
    return OPEN.replace("shop)", f"shop, upgrade={policy!r})")


def hold_next_upgrade(project: Project) -> None:
    project.write("hold", "")
    project.write("shop.py", HELD + SHOP + TO_CENTS)


NOTES_IMPORTS = """
import pathlib
with open("imports", "ab") as file:
    file.write(pathlib.Path("/proc/self/cmdline").read_bytes().replace(b"\\n", b" ") + b"\\n")
"""


def importers_after_edit(project: Project, edited: str) -> list[str]:
    """Return the command line of each process that imports `shop` when a program opens the edit."""
    project.write("imports", "")
    project.write("shop.py", NOTES_IMPORTS + edited)
    project.python("-c", OPEN)
    return (project.folder / "imports").read_text().splitlines()


@pytest.mark.long
def test_edit_starts_few_interpreters(project: Project) -> None:
    project.write("shop.py", NOTES_IMPORTS + SHOP)
    project.output(OPEN + "cart.add(1)")
    # The program, the check, and three workers: for the old code, for collecting the files, and for
    # the new code. The last worker has also run the rehearsal.
    assert len(importers_after_edit(project, EDITED)) == 5

    project.output(OPEN + "db.jobs().start('mail')")
    importers = importers_after_edit(project, SHOP)
    assert (len(importers), sum("check_jobs" in it for it in importers)) == (6, 1)


COUNTS_MIGRATIONS = """
    @concoord.migration(1)
    def count_migrations(self):
        MIGRATED.append(self)  # concoord: ignore
        self.items = [len(MIGRATED)]

MIGRATED = []
"""


@pytest.mark.long
def test_rehearsed_migration_leaves_no_trace_in_the_new_worker(project: Project) -> None:
    project.output(OPEN + "cart.add(7)")
    project.write("shop.py", SHOP + COUNTS_MIGRATIONS)
    assert project.output(OPEN + "print(cart.show())") == "[1]"


@pytest.mark.long
def test_check_imports_no_file_that_the_worker_has_refused(project: Project) -> None:
    project.output(OPEN)
    refused = SHOP + "assert b'worker' not in pathlib.Path('/proc/self/cmdline').read_bytes()"
    importers = importers_after_edit(project, refused)
    assert len(importers) > 1
    assert not [it for it in importers if "_tools.check" in it]


def test_unknown_policy_is_refused() -> None:
    for function in concoord.open, concoord.aio.open:
        with pytest.raises(ValueError, match="'forward', 'always', 'alone' or 'never'"):
            function("127.0.0.1:1", upgrade=True)


@pytest.mark.long
def test_always_installs_beside_another_program_and_never_does_not(project: Project) -> None:
    assert project.output(opened_with("never") + "print(cart.add(1))") == "1"
    project.write("shop.py", EDITED)
    kept = project.python("-c", opened_with("never") + "print(cart.add(2))")
    assert kept.stdout == "2\n"
    assert 'upgrade="never", so the folder keeps its running code' in kept.stderr
    with project.running(opened_with("never")) as other:
        installed = project.python("-c", opened_with("always") + "print(cart.add(3))")
        assert (installed.stdout, installed.stderr) == ("new\n", "")
        assert other.ask("cart.add(4)") == "new"


@pytest.mark.long
def test_default_installs_beside_another_program_but_goes_back_only_alone(project: Project) -> None:
    with project.running(OPEN) as other:
        assert other.ask("cart.add(1)") == "1"
        project.write("shop.py", EDITED)
        installed = project.python("-c", OPEN + "print(cart.add(2))")
        assert (installed.stdout, installed.stderr) == ("new\n", "")
        assert other.ask("cart.add(3)") == "new"

        project.write("shop.py", SHOP)
        for program in OPEN, "import concoord.aio, shop; concoord.aio.open('./data', shop)":
            refused = project.error(program)
            assert "an upgrade has replaced this version of shop.py" in refused
        assert other.ask("cart.add(4)") == "new"
        assert project.follow_advice(refused, "upgrade").returncode == 0
        assert other.ask("cart.add(5)") == "5"

        project.write("shop.py", EDITED)
        assert project.output(opened_with("always") + "print(cart.add(6))") == "new"
    project.write("shop.py", SHOP)
    assert project.output(OPEN + "print(cart.add(7))") == "7"


@pytest.mark.long
def test_warning_names_the_option_and_a_command_that_works(project: Project) -> None:
    source = project.folder / "my source"
    source.mkdir()
    (project.folder / "shop.py").rename(source / "shop.py")
    program = "import sys; sys.path.insert(0, 'my source')" + opened_with("alone")
    with project.running(program) as other:
        assert other.ask("cart.add(1)") == "1"
        project.write("my source/shop.py", EDITED)
        warning = project.python("-c", program).stderr
        assert 'upgrade="alone" beside another program' in warning
        done = project.follow_advice(warning, "upgrade")
        assert done.returncode == 0, done.stderr
        assert other.ask("cart.add(2)") == "new"


def test_edit_in_ipython_gets_one_warning(project: Project) -> None:
    program = """
import sys, types
handlers = {}
shell = types.SimpleNamespace(events=types.SimpleNamespace(register=handlers.__setitem__))
sys.modules["IPython"] = types.SimpleNamespace(get_ipython=lambda: shell)
"""
    cells = """
handlers["pre_run_cell"](None)
print("edit", file=sys.stderr)
with open("shop.py", "a") as file: file.write("# an edit")
for _ in range(2): handlers["pre_run_cell"](None)
"""
    first, second = project.python("-c", program + OPEN + cells).stderr.splitlines()
    assert first == "edit"
    assert "without your edit of shop.py" in second


@pytest.mark.long
def test_slow_upgrade_shows_progress_and_survives_a_kill_of_the_replica(project: Project) -> None:
    project.output(OPEN + "cart.add(1)")
    hold_next_upgrade(project)
    command = [sys.executable, "-B", "-c", OPEN + "print(cart.show())"]
    with contextlib.closing(Terminal(command, project.folder)) as terminal:
        terminal.read_until("concoord: installing shop.py in ")
        until(lambda: (project.folder / "held").exists())
        project.kill_replica()
        (project.folder / "hold").unlink()
        terminal.read_until("[100]")
        assert terminal.process.wait() == 0


@pytest.mark.long
@pytest.mark.parametrize("has_other_program", [False, True])
def test_killed_upgrade_is_over(project: Project, has_other_program: bool) -> None:
    with project.running(OPEN) as other:
        assert other.ask("cart.add(1)") == "1"
        hold_next_upgrade(project)
        command = [*CONCOORD, "upgrade", "-b", "./data", "shop"]
        with subprocess.Popen(command, cwd=project.folder) as upgrade:
            until(lambda: (project.folder / "held").exists())
            if not has_other_program:
                other.process.kill()
                other.process.wait()
                upgrade.send_signal(signal.SIGSTOP)
                project.kill_replica()
            upgrade.kill()
        (project.folder / "hold").unlink()
        # This upgrade would be refused if the first one were still pending, or had succeeded.
        project.write("shop.py", EDITED)
        program = opened_with("always") + "print(cart.add(2), cart.show())"
        assert project.output(program) == "new [1, 2]"


WEB = """
import concoord, flask, shop

db = concoord.open("./data", shop)
app = flask.Flask(__name__)
app.get("/")(lambda: str(db.get(shop.Cart, "ada").add(0)))
"""
SERVERS = {
    "flask": "main.py {port}",
    "uvicorn": "-m uvicorn --interface=wsgi --reload --port={port} web:app",
    "gunicorn": "-m gunicorn -w2 -b127.0.0.1:{port} web:app",
}


@contextlib.contextmanager
def serving(project: Project, words: list[str]) -> Iterator[subprocess.Popen]:
    with subprocess.Popen(
        [sys.executable, "-B", *words],
        cwd=project.folder,
        env={**os.environ, "HOME": str(project.folder)},
        stdin=subprocess.DEVNULL,
        start_new_session=True,
    ) as server:
        try:
            yield server
        finally:
            os.killpg(server.pid, signal.SIGKILL)


@pytest.mark.long
@pytest.mark.parametrize("name", SERVERS)
def test_reload_of_a_web_server_installs_an_edit(project: Project, name: str) -> None:
    project.write("web.py", WEB)
    project.write("main.py", "import sys, web; web.app.run(port=sys.argv[1], use_reloader=True)")
    with (
        project.running(OPEN) as worker,
        reserved_port() as port,
        serving(project, SERVERS[name].format(port=port).split()) as server,
    ):

        def answer() -> str | None:
            with (
                contextlib.suppress(OSError),
                urllib.request.urlopen(f"http://127.0.0.1:{port}") as it,
            ):
                return it.read().decode()
            return None

        assert worker.ask("cart.add(0) > 0") == "True"
        assert until(answer, 100).isdecimal()
        project.write("shop.py", EDITED)
        if name == "gunicorn":
            server.send_signal(signal.SIGHUP)
        until(lambda: answer() == "new", 100)

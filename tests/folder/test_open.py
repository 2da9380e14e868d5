"""`concoord.open` with a data folder: starting, sharing, upgrading, closing, and errors."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from support.folders import OPEN, SHOP, Project
from support.needs import require
from support.paths import CLASSES, CONCOORD
from support.servers import reserved_port
from support.waiting import until

import concoord
import concoord.aio
from concoord.exception import BootstrapError, FolderError
from concoord.testing import Cluster

SCRIPT = """\
import concoord

class Cart:
    def __init__(self):
        self.items = []
    def add(self, item):
        self.items.append(item)
        return self.items

if __name__ == "__main__":
    db = concoord.open("./data", Cart)
    print(db.get(Cart, "ada").add("tea"))
"""


def test_script_of_twelve_lines_finds_its_objects_at_its_second_run(project: Project) -> None:
    assert len(SCRIPT.splitlines()) <= 12
    project.write("app.py", SCRIPT)
    for expected in "['tea']\n", "['tea', 'tea']\n":
        done = project.python("app.py")
        assert (done.stdout, done.stderr) == (expected, "")
        assert project.replica() is None


def test_script_may_have_its_own_values_and_exceptions(project: Project) -> None:
    source = """
        import concoord, dataclasses, sys

        @dataclasses.dataclass
        class Item:
            name: str

        class Full(Exception): ...

        class Shelf:
            def __init__(self, size):
                self.size, self.items = size, []
            def put(self, item):
                if len(self.items) == self.size:
                    raise Full(self.items[0].name)
                print("put", item.name)
                self.items.append(item)
                return item

        if __name__ == "__main__":
            db = concoord.open("./data", sys.modules[__name__])
            shelf = concoord.proxy_for(Shelf)(session=db, name="top")
            assert not concoord.exists(shelf) and concoord.create(shelf, 1)
            assert shelf.put(Item("tea")) == Item("tea")
            try:
                shelf.put(Item("milk"))
            except Full as error:
                print(error)
    """
    project.write("app.py", source)
    done = project.python("app.py")
    assert (done.stdout, done.stderr) == ("tea\n", "put tea\n")


@pytest.mark.long
def test_spawned_process_knows_the_classes_of_the_script(project: Project) -> None:
    source = """
        import concoord, dataclasses, multiprocessing

        @dataclasses.dataclass
        class Item:
            name: str

        class Shelf:
            def __init__(self):
                self.items = []
            def put(self, item):
                self.items.append(item)
                return self.items

        ShelfProxy = concoord.proxy_for(Shelf)

        def work(passed):
            passed.put(Item("tea"))
            db = concoord.open("./data", Shelf)
            db.get(Shelf, "top").put(Item("milk"))
            items = ShelfProxy(session=db, name="top").put(Item("salt"))
            return [it.name for it in items if type(it) is Item]

        if __name__ == "__main__":
            db = concoord.open("./data", Shelf)
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                print(*pool.apply(work, [db.get(Shelf, "top")]))
    """
    project.write("app.py", source)
    done = project.python("app.py")
    assert (done.stdout, done.stderr) == ("tea milk salt\n", "")


def test_missing_guard_is_explained_and_leaves_an_empty_folder(project: Project) -> None:
    project.write("app.py", SCRIPT.replace('__name__ == "__main__"', "True"))
    assert 'put the call under `if __name__ == "__main__":`' in project.python("app.py").stderr
    assert list(project.data.iterdir()) == []


def test_class_that_no_replica_can_import_is_explained(project: Project) -> None:
    assert "defined in a notebook or at a prompt" in project.error(SCRIPT)

    class Local: ...

    with pytest.raises(FolderError, match="move it to the top level"):
        concoord.open(project.data, Local)
    assert not project.data.exists()


def test_folder_has_the_ready_made_classes_also_for_asyncio(project: Project) -> None:
    program = """
import asyncio, concoord.aio, pathlib
async def main():
    db = concoord.aio.open(pathlib.Path("data"))
    assert type(db) is concoord.aio.Session
    job = await concoord.aio.Jobs(session=db).start("task")
    print(await job.status())
    for cls in concoord.aio.Schedule, concoord.aio.RateLimiter:
        assert [name async for name in db.objects(cls)] == []
asyncio.run(main())
"""
    assert project.output(program) == "ready"


def test_programs_share_one_replica_which_ends_after_the_last(project: Project) -> None:
    with project.running(OPEN) as first, project.running(OPEN) as second:
        assert {first.ask("cart.add(1)"), second.ask("cart.add(2)")} == {"1", "2"}
        replica = project.replica()
        assert not network_sockets_of(replica)
        first.process.kill()
        first.process.wait()
        assert second.ask("cart.show()") == "[1, 2]"
        assert project.replica() == replica
    until(lambda: not project.processes())


def network_sockets_of(process: int) -> set[str]:
    tables = [Path(f"/proc/{process}/net", name) for name in ("tcp", "tcp6", "udp", "udp6")]
    lines = [line for it in tables if it.exists() for line in it.read_text().splitlines()[1:]]
    files = set()
    for file in Path(f"/proc/{process}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            files.add(str(file.readlink()))
    return files & {f"socket:[{line.split()[9]}]" for line in lines}


def test_calls_go_on_exactly_once_while_the_replica_is_killed(project: Project) -> None:
    writer = """
import threading
done, answers = threading.Event(), []
def write():
    while not done.is_set():
        answers.append(cart.add(len(answers)))
thread = threading.Thread(target=write)
thread.start()
"""
    with project.running(OPEN + writer) as program:
        for _ in range(3):
            count = int(program.ask("len(answers)"))
            until(lambda count=count: int(program.ask("len(answers)")) > count + 2)
            project.kill_replica()
        program.ask("done.set(), thread.join()")
        assert program.ask("[it + 1 for it in cart.show()] == answers") == "True"
        assert program.ask("cart.show() == list(range(len(answers)))") == "True"


def test_forked_child_keeps_the_folder_and_restarts_its_replica(project: Project) -> None:
    fork = "import os, sys\ncart.add(1)\nif os.fork(): db.close(); os._exit(0)"
    with project.running(OPEN + fork) as child:
        child.process.wait()
        assert child.ask("cart.add(2)") == "2"
        project.kill_replica()
        assert child.ask("cart.add(3)") == "3"


def test_fork_counts_its_parent_as_another_program(project: Project) -> None:
    edit = "open('shop.py', 'a').write('# an edit')"
    opening = "concoord.open('./data', shop, upgrade='alone')"
    fork = f"import os\nif os.fork(): os.wait()\nelse: {edit}; {opening}"
    assert "beside another program" in project.python("-c", OPEN + fork).stderr


def test_command_runs_the_jobs_of_a_folder(project: Project) -> None:
    tasks = "from concoord.proxy import Jobs\njobs = Jobs('127.0.0.1:1', name='q')\n"
    project.write("tasks.py", tasks + "@jobs.task\ndef double(job, it): return 2 * it")
    command = [*CONCOORD, "worker", "tasks:jobs", "-b", "./data"]
    with project.running(OPEN) as program:
        assert program.ask("(handle := db.jobs('q').start('double', args=[2])).status()") == "ready"
        with subprocess.Popen(command, cwd=project.folder) as worker:
            try:
                assert program.ask("handle.result()") == "4"
            finally:
                worker.terminate()


def test_folder_stays_open_until_its_last_session_is_closed(project: Project) -> None:
    with project.running(OPEN + "other = concoord.open('./data')") as program:
        program.ask("other.close()")
        assert program.ask("cart.add(1)") == "1"
        program.ask("cart.session.close()")
        assert project.replica() is None
        # A copy of the folder opens, too, even at a path that is too long for a Unix socket.
        copy = project.folder / ("long, odd? & ü " * 10) / ("path" * 50)
        shutil.copytree(project.data, copy)
        reopened = (
            f"concoord.proxy_for(shop.Cart)(session=concoord.open({str(copy)!r}), name='ada')"
        )
        assert program.ask(f"{reopened}.show()") == "[1]"


def test_settings_for_another_cluster_do_not_matter(project: Project, monkeypatch) -> None:
    monkeypatch.setenv("CONCOORD_KEY_FILE", str(project.folder / "missing.token"))
    monkeypatch.setenv("CONCOORD_FORCE_TLS", "1")
    assert project.output(OPEN + "print(cart.add(1))") == "1"


def test_end_of_a_program_keeps_objects_beside_one_that_cannot_be_pickled(project: Project) -> None:
    shutil.copy(CLASSES / "lockers.py", project.folder)
    opened = """\
import concoord, lockers
db = concoord.open("./data", lockers.Locker)
unsaved, other = db.get(lockers.Locker, "a"), db.get(lockers.Locker, "b")
"""
    first = project.output(opened + "unsaved.open_counter(); other.scramble(); print(other.code)")
    assert project.output(opened + "print(other.code)") == first


def test_folder_with_other_files_is_refused_and_unchanged(project: Project) -> None:
    with pytest.raises(FolderError, match=r"contains shop\.py"):
        concoord.open(project.folder)
    with pytest.raises(FolderError, match="Not a directory"):
        concoord.open(project.folder / "shop.py")
    assert [file.name for file in project.folder.iterdir()] == ["shop.py"]


def test_folder_of_another_user_is_refused(project: Project) -> None:
    require("root")
    project.data.mkdir()
    os.chown(project.data, 12345, 12345)
    with pytest.raises(FolderError, match="belongs to user 12345"):
        concoord.open(project.data)


def test_folder_of_a_running_replica_or_of_a_cluster_is_refused() -> None:
    with Cluster(2, durable=True) as cluster:
        folder = cluster.replicas[0]._data
        with pytest.raises(FolderError, match=r"in use by a replica \(process \d+\)"):
            concoord.open(folder)
        for replica in cluster.replicas:
            replica.pause()
        for replica in cluster.replicas:
            replica.kill()
        with pytest.raises(FolderError, match="cluster with other members"):
            concoord.open(folder)
        assert not (folder / "concoord-open").exists()
        cluster.restart()
        assert len(cluster.status()["members"]) == 2


@pytest.mark.parametrize("address", ["data/shop", "exists", "exists?dns=127.0.0.1"])
def test_address_that_looks_like_a_folder_is_refused(tmp_path, monkeypatch, address) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "exists").mkdir()
    with pytest.raises(BootstrapError, match=r"write '\./"):
        concoord.open(address)
    concoord.open("127.0.0.1:1?key=/some/file").close()


def test_open_does_not_hide_the_built_in_function() -> None:
    assert "open" not in {*concoord.__all__, *concoord.aio.__all__}


@pytest.mark.long
def test_alone_installs_code_unless_another_program_has_the_folder(project: Project) -> None:
    alone = OPEN.replace("shop)", "shop, upgrade='alone')")
    with project.running(OPEN) as old:
        assert old.ask("cart.add(1)") == "1"
        project.write("shop.py", SHOP.replace("return len(self.items)", "return 'new'"))
        done = project.python("-c", alone + "print(cart.add(2))")
        assert done.stdout == "2\n"
        assert "keeps its running code, without your version of shop.py" in done.stderr
    assert project.output(alone + "print(cart.add(3), cart.show())") == "new [1, 2, 3]"
    assert not list(project.data.glob("*/backup-*"))


@pytest.mark.long
def test_migration_is_preceded_by_a_backup_that_restores(project: Project) -> None:
    project.output(OPEN + "cart.add(1)")
    project.write("shop.py", SHOP + "\n    def __concoord_migrate__(self): self.items = ['lost']\n")
    done = project.python("-c", OPEN + "print(cart.show())")
    assert done.stdout == "['lost']\n"
    (backup,) = project.data.glob("*/backup-*")
    assert str(backup) in done.stderr

    project.write("shop.py", SHOP)
    with reserved_port() as port:
        options = ["--data-dir=data", "--replace", "--no-serve", "-a127.0.0.1", f"-p{port}"]
        restored = project.command("snapshot", "restore", str(backup), *options)
    assert restored.returncode == 0, restored.stderr
    assert project.output(OPEN + "print(cart.show())") == "[1]"


@pytest.mark.long
def test_class_that_has_moved_keeps_its_objects(project: Project) -> None:
    program = OPEN + "print(db.get(shop.Cart, 'ada').add(1))"
    assert project.output(program) == "1"
    project.write("carts.py", SHOP)
    project.write("shop.py", "from carts import Cart\n__all__ = ['Cart']")
    assert project.output(program) == "2"
    project.write("carts.py", SHOP.replace("Cart", "Basket") + "Cart = Basket")
    assert project.output(program) == "3"
    project.write("copied.py", SHOP.replace("Cart", "Basket"))
    done = project.python("-c", "import concoord, copied; concoord.open('./data', copied)")
    assert "lacks the objects of carts.Basket" in done.stderr


@pytest.mark.long
def test_command_removes_a_missing_class_only_if_told_to(project: Project) -> None:
    project.write("shop.py", SHOP + "class Till: ...")
    project.output(OPEN + "cart.add(1)")
    project.write("shop.py", SHOP)
    assert "--remove shop.Till" in project.command("upgrade", "-b", "./data", "shop").stderr
    removed = project.command("upgrade", "-b", "./data", "shop", "--remove", "shop.Till")
    assert removed.returncode == 0, removed.stderr
    assert project.replica() is None
    assert project.output(OPEN + "print(cart.show())") == "[1]"


def test_replica_that_is_killed_during_its_start_is_started_again(project: Project) -> None:
    killer = """
import os, pathlib
if pathlib.Path("kill").exists() and "CONCOORD_CONSOLE" in os.environ:
    os.unlink("kill")
    os.kill(os.getppid(), 9)
"""
    project.write("shop.py", killer + SHOP)
    project.write("kill", "")
    assert project.output(OPEN + "print(cart.add(1))") == "1"
    assert not (project.folder / "kill").exists()

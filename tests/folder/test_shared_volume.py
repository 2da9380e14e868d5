"""Programs in different containers that share a data folder through a volume."""

from __future__ import annotations

import os
import shutil
import signal
import stat
from typing import TYPE_CHECKING

import pytest
from support.folders import OPEN, SHOP, Project
from support.needs import require
from support.paths import CONCOORD
from support.waiting import until

import concoord
from concoord.testing import Cluster

if TYPE_CHECKING:
    from pathlib import Path

OTHER_PIDS = "unshare", "--pid", "--fork", "--kill-child", "--mount-proc"
CONTAINER = *OTHER_PIDS, "--net"


def sockets_in(folder: Path) -> list[Path]:
    return [file for file in folder.rglob("*") if stat.S_ISSOCK(file.stat().st_mode)]


def test_containers_share_the_replica_and_outlive_each_other(project: Project) -> None:
    require("root")
    # The second container has the volume at another path, which is too long for a socket.
    volume = project.folder / " ".join(["long, odd? & 100%ü"] * 8)
    volume.mkdir()
    mount = "sh", "-c", 'mount --bind data "$0" && exec "$@"', str(volume)
    in_volume = OPEN.replace('"./data"', repr(str(volume)))
    with project.running(OPEN, prefix=CONTAINER) as first:
        assert first.ask("cart.add(1)") == "1"
        with project.running(in_volume, prefix=(*CONTAINER, *mount)) as second:
            assert second.ask("cart.add(2)") == "2"
            # The replica dies with the first container.
            os.kill(first.process.pid, signal.SIGKILL)
            first.process.wait()
            assert second.ask("cart.add(3)") == "3"
            assert project.output(OPEN + "print(cart.show())") == "[1, 2, 3]"
            second.ask("db.close()")
            assert sockets_in(project.data) == []
    shutil.copytree(project.data, project.folder / "copy")


@pytest.mark.long
def test_commands_workers_and_children_reach_the_replica_of_another_container(
    project: Project,
) -> None:
    require("root")
    spawner = """
        import multiprocessing, concoord, shop
        def add(cart):
            return cart.add("child")
        if __name__ == "__main__":
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                print(pool.apply(add, [concoord.open("./data", shop).get(shop.Cart, "ada")]))
    """
    project.write("spawner.py", spawner)
    tasks = "from concoord.proxy import Jobs\njobs = Jobs('127.0.0.1:1', name='q')\n"
    project.write("tasks.py", tasks + "@jobs.task\ndef double(job, it): return 2 * it")
    with project.running(OPEN, prefix=CONTAINER) as program:
        assert program.ask("cart.add(1)") == "1"
        assert project.python("spawner.py").stdout == "2\n"
        assert "ada" in project.command("objects", "-b", "./data").stdout
        program.ask("(handle := db.jobs('q').start('double', args=[2]))")
        with project.started(*CONCOORD, "worker", "tasks:jobs", "-b", "./data"):
            assert program.ask("handle.result()") == "4"
        project.write("shop.py", SHOP.replace("return len(self.items)", "return 'new'"))
        upgrade = project.command("upgrade", "-b", "./data", "shop")
        assert upgrade.returncode == 0, upgrade.stderr
        assert program.ask("cart.add(3)") == "new"


def test_folder_works_without_its_socket_and_by_its_bare_address(project: Project) -> None:
    with project.running(OPEN) as program:
        assert program.ask("cart.add(1)") == "1"
        address = program.ask("db._client.bootstrap").partition("?")[0]
        with concoord.Session(address) as session:
            assert list(session.objects("shop.Cart")) == ["ada"]
        # On some file systems, a replica has no socket.
        (socket,) = sockets_in(project.data)
        socket.unlink()
        assert project.output(OPEN + "print(cart.add(2))") == "2"
        project.kill_replica()
        until(lambda: sockets_in(project.data))


def test_client_in_another_pid_namespace_needs_no_key_for_a_cluster(
    project: Project, monkeypatch
) -> None:
    require("root")
    with Cluster(1) as cluster:
        address = cluster.address
        monkeypatch.setenv("XDG_CONFIG_HOME", str(project.folder))
        monkeypatch.delenv("CONCOORD_KEY_FILE", raising=False)
        with project.running("from concoord.proxy import Counter", prefix=OTHER_PIDS) as program:
            assert program.ask(f"Counter({address!r}).increment_and_get()") == "1"

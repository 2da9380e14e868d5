"""The classes in `examples`, as local objects and on replicas."""

from __future__ import annotations

import asyncio
import importlib
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import pytest
from support.paths import ROOT

import concoord
from concoord import aio
from concoord.object.jobmanager import Job
from concoord.proxy.meshmembership import MeshMembership
from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

CLASSES = ["Bank", "BinaryTree", "JobManager", "MeshMembership", "NameserverCoord", "Stack"]
EXAMPLES = ROOT / "examples"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Start a replica that hosts all examples under their installed names."""
    first, *others = [f"concoord.object.{name.lower()}.{name}" for name in CLASSES]
    options = [word for name in others for word in ("-o", name)]
    with Cluster(1, first, options=options) as cluster:
        yield cluster


@pytest.fixture(params=["object", pytest.param("proxy", marks=pytest.mark.cluster)])
def make(request: pytest.FixtureRequest) -> Callable[[str], Any]:
    """Return a function that creates a local object, or a proxy."""

    def make(name: str) -> Any:
        cls = getattr(importlib.import_module(f"concoord.{request.param}.{name.lower()}"), name)
        if request.param == "object":
            return cls()
        return cls(request.getfixturevalue("cluster").address, name=request.node.name)

    return make


def text(something: Any) -> str:
    return concoord.text(something) if isinstance(something, concoord.Proxy) else str(something)


def test_each_example_is_tested() -> None:
    assert {file.stem for file in EXAMPLES.glob("*.py")} == {name.lower() for name in CLASSES}


@pytest.mark.long_after(1)
def test_balance_never_falls_below_zero(make: Callable[[str], Any]) -> None:
    bank = make("Bank")
    assert (bank.open(7), bank.open(7)) == (True, False)
    assert (bank.deposit(7, 10), bank.debit(7, 50), bank.debit(7, 4.5)) == (10.0, False, 5.5)
    assert (bank.deposit(7, -6), bank.deposit(7, float("nan"))) == (False, False)
    assert (bank.balance(7), text(bank)) == (5.5, "{7: 5.5}")
    assert bank.close(7) is True
    for method in bank.close, bank.balance:
        with pytest.raises(KeyError):
            method(7)


def test_binary_tree_finds_its_values(make: Callable[[str], Any]) -> None:
    tree = make("BinaryTree")
    with pytest.raises(IndexError):
        tree.get_min()
    for data in 5, 3, 8, 3:
        tree.insert(data)
    tree.add_node(9)
    assert (tree.get_min(), tree.get_max(), tree.get_size(), tree.get_depth()) == (3, 9, 5, 3)
    assert [tree.delete(3) for _ in range(3)] == [True, True, False]
    assert (tree.find(5), tree.find(4), tree.find(10)) == (True, False, False)
    with pytest.raises(TypeError):
        tree.insert("a")
    assert tree.get_size() == 3


def test_jobs_are_identified_by_id(make: Callable[[str], Any]) -> None:
    jobs = make("JobManager")
    build, check = Job("build", 1, 2.5), Job("check", 2, 0.5)
    assert [jobs.schedule(build), jobs.add_job(check), jobs.schedule(build)] == [True, True, False]
    jobs.update(build, "time", 3.0)
    with pytest.raises(ValueError, match="keeps its id"):
        jobs.update(build, "id", 2)
    assert jobs.list_jobs() == [Job("build", 1, 3.0), check]
    jobs.deschedule(build)
    with pytest.raises(KeyError):
        jobs.remove_job(build)
    assert jobs.list_jobs() == [check]


def test_nodes_are_added_and_removed(make: Callable[[str], Any]) -> None:
    names = make("NameserverCoord")
    for node in "a", "b", "a":
        names.addnodetosubdomain("bank", 2, node)
    names.delnodefromsubdomain("bank", 2, "a")
    names.updatesubdomain("log", {1: ["c"]})
    assert (names.getnodes("bank"), names.getsubdomains()) == ({2: ["b"]}, ["bank", "log"])
    names.delsubdomain("bank")
    assert names.getdomains() == ["log.openreplica.org."]
    assert text(names) == "{'log': {1: ['c']}}"


def test_stack_returns_the_last_item_first(make: Callable[[str], Any]) -> None:
    stack = make("Stack")
    for item in "a", None, 3:
        stack.append(item)
    assert (stack.pop(), stack.get_size(), stack.get_stack()) == (3, 2, ["a", None])
    assert text(stack) == "['a', None]"
    assert [stack.pop(), stack.pop()] == [None, "a"]
    with pytest.raises(IndexError, match="empty"):
        stack.pop()


def test_wait_returns_when_a_group_is_complete_and_failed_nodes_are_removed(
    cluster: Cluster,
) -> None:
    mesh = MeshMembership(cluster.address)
    mesh.add_group("web", 3)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(mesh.wait, "web")
        assert mesh.approve_join("web", "a", 0) == (True, 1)
        assert mesh.approve_join("web", "b", 0) == (False, 1)
        assert mesh.approve_join("web", "b", 1) == (True, 2)
        assert not waiting.done()
        assert mesh.approve_join("web", "c", 2) == (True, 3)
        assert waiting.result(20) is True
    # The group has three members, so two clients must report the failure.
    assert mesh.notify_failure("web", 3, "a") == (False, 3)
    assert mesh.notify_failure("web", 3, "a") == (False, 3)
    assert MeshMembership(cluster.address).notify_failure("web", 3, "a") == (True, 4)
    assert (mesh.check_member("web", "a"), mesh.get_group_members("web")) == (False, ["b", "c"])
    assert (mesh.get_group_epoch("web"), mesh.get_group_state("web")) == (4, (3, 4, ["b", "c"]))
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(mesh.wait, "web")
        mesh.remove_group("web")
        with pytest.raises(KeyError):
            waiting.result(20)


def test_methods_from_before_release_2_0_work(make: Callable[[str], Any]) -> None:
    stack, tree, jobs, mesh = map(make, ["Stack", "BinaryTree", "JobManager", "MeshMembership"])
    assert all([stack, tree, jobs])
    stack.push("a")
    assert (stack.peek(), len(stack)) == ("a", 1)
    with pytest.raises(IndexError):
        tree.get_max()
    tree.insert(2)
    assert (tree.get_values(), len(tree), 2 in tree, 3 in tree) == ([2], 1, True, False)
    assert [jobs.schedule(job) for job in ({"id": 1}, 2, 1)] == [True, True, False]
    jobs.update(1, "at", 5)
    assert (jobs.deschedule({"id": 2}), jobs.list_jobs()) == (None, [{"id": 1, "at": 5}])
    assert (len(jobs), 1 in jobs, 2 in jobs) == (1, True, False)
    assert (mesh.add_group("web", 1), mesh.add_group("web", 2)) == (None, None)
    assert (mesh.wait("web", 0), mesh.wait("web", timeout=0.02)) == (False, False)
    assert (mesh.approve_join("web", "a", 0), mesh.wait("web", 5)) == ((True, 1), True)
    assert [mesh.leave("web", "a") for _ in range(2)] == [True, False]
    assert (mesh.get_groups(), mesh.get_group_epoch("web")) == (["web"], 2)


def test_ephemeral_node_leaves_with_its_session(cluster: Cluster) -> None:
    with MeshMembership(cluster.address, name="ephemeral") as mesh:
        mesh.add_group("web", 9)
        with MeshMembership(cluster.address, name="ephemeral") as node:
            for epoch, name in enumerate("ab"):
                node.approve_join("web", name, epoch, ephemeral=True)
            mesh.approve_join("web", "b", 0)
        assert mesh.get_group_state("web") == (9, 3, ["b"])


def test_examples_have_proxies_for_asyncio(cluster: Cluster) -> None:
    async def use() -> None:
        async with aio.Bank(cluster.address, name="aio") as bank:
            assert (await bank.open(1), await bank.close(1)) == (True, True)
        async with aio.BinaryTree(cluster.address, name="aio") as tree:
            await tree.insert(1)
            assert (await tree.__len__(), await tree.__contains__(2)) == (1, False)
            with pytest.raises(TypeError, match="await"):
                assert 2 in tree

    asyncio.run(use())

"""A data folder of `concoord.open` becomes the data folder of a cluster's first replica."""

import shutil

import pytest
from support.cluster import DURABLE, Cluster
from support.folders import OPEN

pytestmark = pytest.mark.cluster


@pytest.fixture
def hosts(project, tmp_path_factory):
    """Three hosts whose replicas have not started. The first host has a used data folder."""
    project.output(f"{OPEN}\ncart.add('tea')")
    options = DURABLE, "-oshop.Cart", "-oconcoord.object.jobs.Jobs", "--archive=archive"
    with Cluster(tmp_path_factory.mktemp("hosts"), *options, size=3) as hosts:
        hosts.environment.clear()  # use the default cluster key, as the folder did
        shutil.copy(project.folder / "shop.py", hosts.folder)
        shutil.move(project.data, hosts.folder / "0")
        yield hosts


def test_two_hosts_join_the_one_with_the_folder(hosts):
    hosts.serve([0])
    hosts.serve([1, 2])
    hosts.until(lambda: hosts.status()["health"]["survives_failures"] == 1)
    hosts.kill(0)
    assert hosts.ask("call", "--class=shop.Cart", "--name=ada", "add", '["jam"]') == "2\n"


@pytest.mark.long
def test_two_hosts_wait_for_the_one_with_the_folder(hosts):
    hosts.replicas.append(hosts.spawn("placeholder", "true"))
    early = [hosts.launch(n, "replica", "-b", hosts.bootstrap) for n in (1, 2)]
    hosts.until(lambda: f"{hosts.addresses[0]} does not answer" in hosts.log(1))
    hosts.serve([0])
    assert all("connected" in hosts.line_of(replica) for replica in early)
    assert hosts.ask("call", "--class=shop.Cart", "--name=ada", "add", '["jam"]') == "2\n"

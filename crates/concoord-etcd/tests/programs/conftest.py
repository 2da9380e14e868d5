"""Tests with outside programs. `tests/long/etcd` installs these and runs the tests."""

import pytest
from servers import Cluster, Etcd, Processes


@pytest.fixture
def processes(tmp_path):
    with Processes(tmp_path) as processes:
        yield processes


@pytest.fixture
def etcd(processes):
    return Etcd(processes)


@pytest.fixture
def cluster(processes):
    return Cluster(processes).start("--etcd-anonymous")

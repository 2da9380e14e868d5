"""Tests that start replicas get the marker `cluster`, so that `make check` can omit them."""

import subprocess

import pytest
from support import cluster_marker
from support.bank import Bank
from support.paths import CONCOORD

import concoord.testing


def with_subclass():
    return Bank


def with_helper():
    return lambda: with_subclass()


def with_module():
    return concoord.testing.Cluster


def with_local_objects():
    return concoord.testing.LocalObjects


@pytest.mark.parametrize("function", [with_subclass, with_helper, with_module])
def test_code_that_names_a_cluster_is_recognized(function):
    assert cluster_marker.names_a_starter(function)


def test_other_code_is_not():
    assert not cluster_marker.names_a_starter(with_local_objects)


def test_fixture_gives_its_test_the_marker(cluster, request):
    assert request.node.get_closest_marker("cluster")
    assert not cluster.replicas


def test_test_without_the_marker_cannot_start_a_replica():
    with pytest.raises(pytest.fail.Exception, match="the marker `cluster`"):
        subprocess.run([*CONCOORD, "replica", "--no-such-option"], check=False)

"""The test suites of three clients pass unchanged."""

import collections
import os
from xml.etree import ElementTree

import pytest
from servers import BIN, INSTALLED, VENV, run


@pytest.fixture
def suite(cluster, tmp_path):
    """Run pytest with the first replica on etcd's default port, and count the outcomes."""

    # Without a file, pytest would find the settings of this repository.
    no_settings = tmp_path / "pytest.ini"
    no_settings.touch()

    def suite(folder, *arguments, settings=no_settings, **environment):
        report = tmp_path / "report.xml"
        run(
            *(VENV / "python", "-m", "pytest", "-q", "--tb=short", "--timeout=60"),
            *("-c", settings, "--rootdir", folder),
            *("-p", "no:cacheprovider", "-o", "addopts=", f"--junit-xml={report}", *arguments),
            cwd=folder,
            env={"PATH": f"{BIN}:{os.environ['PATH']}", **environment},
        )
        return collections.Counter(
            "passed" if case.find("skipped") is None else "skipped"
            for case in ElementTree.parse(report).iter("testcase")
        )

    return suite


def test_suite_of_aetcd_passes(suite, cluster):
    folder = INSTALLED / "suites/aetcd"
    settings = folder / "pyproject.toml"
    outcomes = suite(
        folder, "tests/integration", settings=settings, TEST_ETCD_HTTP_URL=cluster.urls[0]
    )
    assert outcomes == {"passed": 61, "skipped": 2}


def test_suite_of_etcd3gw_passes(suite):
    folder = INSTALLED / "suites/etcd3gw"
    assert suite(folder, "etcd3gw/tests/test_etcd3gw.py") == {"passed": 23}


def test_suite_of_tooz_passes(suite, cluster, tmp_path):
    outcomes = suite(
        *(tmp_path, "--pyargs", "tooz.tests.test_coordination"),
        TOOZ_TEST_URL=f"etcd3+{cluster.urls[0]}",
    )
    assert outcomes == {"passed": 65, "skipped": 18}

"""The tests that Tooz has for its drivers, against three replicas."""

import os
import subprocess
import sys

import pytest

SUITES = ["tooz.tests.test_coordination", "tooz.tests.test_partitioner"]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_driver_passes_the_tests_of_tooz(concoord_cluster, tmp_path):
    # Ignore the settings of this repository for pytest.
    command = [sys.executable, "-m", "pytest", "-q", "-rs", "-c", os.devnull, "--timeout", "60"]
    command += ["-p", "no:cacheprovider", "--pyargs", *SUITES]
    environment = {**os.environ, "TOOZ_TEST_URL": f"concoord://{concoord_cluster.address}"}
    subprocess.run(command, env=environment, cwd=tmp_path, check=True)

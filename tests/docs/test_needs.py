"""Tests that use outside programs are skipped on a machine without them."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest
from support.needs import SKIPPED_VARIABLE, require
from support.paths import TESTS

if TYPE_CHECKING:
    from pathlib import Path

# One test for each program, and for each helper that calls `require`.
NEEDS = {
    "cli/test_access.py::test_folder_of_another_user_is_not_used_for_sockets": (
        "sudo, tcpdump, dig"
    ),
    "http/test_console.py::test_console_shows_holder_waiter_load_and_lag": "chromium",
    "docs/test_deploy.py::test_rebuilt_replicas_found_no_cluster": "ip, nft",
    "cli/test_dev.py::test_alerts_and_dashboard_are_valid": ("promtool"),
    "http/test_gateway.py::test_examples_of_the_guide_print_what_it_shows": "curl, jq",
    "http/test_gateway.py::test_other_hosts_are_served_only_with_a_certificate": "openssl",
    "http/test_gateway.py::test_generated_typescript_client_compiles_and_runs": "npm",
    "host/test_isolation.py::test_files_of_other_users_in_a_shared_folder_are_ignored": "root",
    "long/test_recipes.py::test_second_celery_beat_starts_when_the_first_one_has_died": (
        "redis-server"
    ),
    "client/test_testing.py::test_minority_cannot_serve_until_the_partition_heals": ("root, nft"),
}


@pytest.mark.long
def test_tests_are_skipped_and_listed_if_the_path_lacks_their_programs(tmp_path: Path) -> None:
    skipped = tmp_path / "skipped"
    environment = {**os.environ, "PATH": str(tmp_path), SKIPPED_VARIABLE: str(skipped)}
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *NEEDS]
    command += ["-m", "long or not long", "--basetemp", tmp_path / "tests"]
    subprocess.run(command, cwd=TESTS, env=environment, check=True)
    reasons = dict(line.split("\t")[::-1] for line in skipped.read_text().splitlines())
    assert reasons.keys() == NEEDS.keys()
    for test, programs in NEEDS.items():
        assert reasons[test].startswith("needs ")
        assert programs in reasons[test]


@pytest.mark.parametrize("attempt", ["first", "after a test that required it"])
def test_program_is_hidden_until_the_test_requires_it(attempt: str) -> None:
    hidden = subprocess.run(["jq", "--version"], capture_output=True, text=True, check=False)
    assert (hidden.returncode, hidden.stderr) == (127, "call needs.require before you run jq\n")
    require("jq")
    assert subprocess.check_output(["jq", "--version"], text=True).startswith("jq")

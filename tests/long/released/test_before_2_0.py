"""A data folder of commit b9b70ff moves to this build."""

import importlib

import pytest
from long.released.builds import python_of
from released import test_format1
from released.test_format1 import check_contents, restore

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

replicas = test_format1.replicas


def test_data_folder_moves_by_the_way_that_its_error_names(replicas):
    python, classes = python_of("b9b70ff"), importlib.import_module("contents").CLASSES

    def run_old(*words: str) -> None:
        old = python, "-m", "concoord"
        replicas.line_of(
            replicas.launch(0, "replica", "--session-timeout=600", *classes, program=old)
        )
        replicas.output(*words, program=[python])
        replicas.stop(0)

    run_old("contents.py", replicas.bootstrap, "first")
    files = {file: file.read_bytes() for file in (replicas.folder / "0").iterdir()}
    refused = replicas.run("replica", "-a", replicas.host, "-p", "14000", "--data-dir", "0")
    assert refused.returncode == 10
    assert "`concoord snapshot restore FILE --trust --replace --data-dir 0`" in refused.stderr
    assert files == {file: file.read_bytes() for file in (replicas.folder / "0").iterdir()}

    run_old("-m", "concoord", "snapshot", "save", "backup", "-b", replicas.bootstrap)
    restore(replicas, "--replace")
    assert (replicas.folder / "0/replaced-1/identity").exists()
    check_contents(replicas)

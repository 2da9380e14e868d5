"""A worker multiplies matrices in one thread, so that all hosts round in the same way."""

import os

import pytest
from support.frames import WorkerProcess

pytest.importorskip("numpy")
pytestmark = [
    pytest.mark.heavy,
    pytest.mark.skipif((os.cpu_count() or 1) < 2, reason="BLAS would have one thread anyway"),
]

VECTORS = """
{}
class Vectors:
    def product(self):
        numpy = __import__("numpy")  # the worker would load a statement's module in advance
        values = numpy.random.default_rng(1).random((20, 200_000))
        return [float(it @ it) for it in values]
"""


@pytest.fixture
def products(tmp_path, monkeypatch):
    """Return a function that starts a worker, and computes products in given cluster versions."""

    def compute(versions, threads=None, top="import numpy"):
        for name in "OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "GOTO_NUM_THREADS":
            monkeypatch.delenv(name, raising=False)
        if threads:
            monkeypatch.setenv("OPENBLAS_NUM_THREADS", str(threads))
        (tmp_path / "vectors.py").write_text(VECTORS.format(top))
        found = []
        with WorkerProcess("vectors.Vectors", folder=tmp_path) as worker:
            for worker.version in versions:
                found.append(worker.call("product"))
        return found

    return compute


def test_blas_has_one_thread_from_version_4_on_unless_the_operator_chooses(products):
    (single,) = products([3], threads=1)
    before, after, again = products([3, 4, 3])
    if before == single:
        pytest.skip("this BLAS has the same results with several threads")
    assert (after, again) == (single, before)
    assert products([4], top="") == [single], "also if a method is the first to import numpy"
    assert products([4], threads=2) != [single]

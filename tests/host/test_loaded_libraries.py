"""What scikit-learn needs in a method. `tests/long/test_scikit_learn.py` runs the real one."""

import ctypes.util

import pytest
from support.frames import WorkerProcess

OPENMP = ctypes.util.find_library("gomp")
pytestmark = pytest.mark.skipif(not OPENMP, reason="needs the OpenMP library of GCC")

PROBE = """
import ctypes, importlib.machinery as machinery, os, sys, types

LIBRARY = {library!r}
ctypes.CDLL(LIBRARY).omp_set_num_threads(3)
# This stands for an extension module that is linked with OpenMP.
linked = sys.modules["linked"] = types.ModuleType("linked")
loader = machinery.ExtensionFileLoader("linked", LIBRARY)
linked.__spec__ = machinery.ModuleSpec("linked", loader, origin=LIBRARY)
linked.__spec__.has_location = True
GET_THREADS = ctypes.CDLL(LIBRARY).omp_get_max_threads

class Probe:
    def threads(self):
        return GET_THREADS()
    def cores_for_joblib(self):
        return os.environ.get("LOKY_MAX_CPU_COUNT")
    def open(self, library):
        return bool(ctypes.CDLL(library, os.RTLD_NOLOAD))
"""


@pytest.fixture
def start(tmp_path, monkeypatch):
    for name in "OMP_NUM_THREADS", "LOKY_MAX_CPU_COUNT":
        monkeypatch.delenv(name, raising=False)
    (tmp_path / "probe.py").write_text(PROBE.format(library=OPENMP))
    return lambda version: WorkerProcess("probe.Probe", folder=tmp_path, version=version)


def test_method_opens_only_a_loaded_library_and_only_from_version_5_on(start, tmp_path):
    refusal = "can't do this (ctypes.dlopen)"
    with start(4) as worker:
        assert refusal in str(worker.call("open", OPENMP))
        worker.version = 5
        assert worker.call("open", OPENMP) is True
        assert worker.call("open", None) is True
        assert refusal in str(worker.call("open", str(tmp_path / "other.so")))


def test_openmp_and_joblib_have_one_thread_from_version_5_on(start):
    with start(4) as worker:
        assert (worker.call("threads"), worker.call("cores_for_joblib")) == (3, None)
        worker.version = 5
        assert (worker.call("threads"), worker.call("cores_for_joblib")) == (1, "1")


def test_operator_chooses_the_threads_of_openmp(start, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    with start(5) as worker:
        assert worker.call("threads") == 3

"""Estimators of scikit-learn that use threadpoolctl and OpenMP work in methods."""

import pytest
from support.frames import WorkerProcess

pytestmark = pytest.mark.long

MODELS = """
import numpy

class Models:
    def fit(self):
        from sklearn.cluster import KMeans
        from sklearn.neighbors import KNeighborsClassifier

        points = numpy.random.default_rng(1).random((20_000, 4))
        self.means = KMeans(3, random_state=0).fit(points)
        self.neighbors = KNeighborsClassifier(algorithm="brute").fit(points, self.means.labels_)
        return self.means.cluster_centers_.tolist()

    def classify_centers(self):
        return self.neighbors.predict(self.means.cluster_centers_).tolist()
"""


@pytest.mark.parametrize("top", ["import sklearn.cluster, sklearn.neighbors", ""])
def test_estimators_have_the_results_of_one_thread(top, tmp_path, monkeypatch, capfd):
    def centers():
        with WorkerProcess("models.Models", folder=tmp_path) as worker:
            worker.socket.settimeout(300)
            found = worker.call("fit")
            worker.snapshot()
            assert worker.call("classify_centers") == [0, 1, 2], found
            return found

    (tmp_path / "models.py").write_text(top + MODELS)
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    by_default = centers()
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    assert centers() == by_default
    assert "Warning" not in capfd.readouterr().err

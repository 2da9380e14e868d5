"""Methods whose results can't be sent are reported before anybody calls them."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest
from support.dev import CONCOORD
from support.frames import WorkerProcess
from support.paths import CLASSES
from unsendable import Shop

from concoord._host import findings as findings
from concoord._tools.check import check
from concoord.testing import Cluster, LocalObjects

BAD = [name for name in vars(Shop) if name.startswith("bad_")]


@pytest.fixture(autouse=True)
def collector(monkeypatch) -> findings.Collector:
    monkeypatch.setattr(findings, "collectors", [findings.Collector()])
    return findings.collectors[0]


def named(text: str) -> list[str]:
    return re.findall(r"\bShop\.(\w+)", text)


def test_check_reports_each_method_at_its_line() -> None:
    found = check(Shop)
    assert named(" ".join(each.problem for each in found)) == BAD
    for each, name in zip(found, BAD, strict=True):
        assert name.startswith(f"bad_{each.rule}")
        assert f"def {name}(" in Path(each.file).read_text().splitlines()[each.line - 1]


def test_local_objects_report_them_and_refuse_only_calls_that_must_fail(collector) -> None:
    objects = LocalObjects(Shop)
    assert named(" ".join(collector.findings)) == BAD
    shop = objects.get(Shop)
    for method in [*(name for name in BAD if "async" in name), "silenced"]:
        with pytest.raises(TypeError, match=f"Shop.{method} is a.*would not run it"):
            getattr(shop, method)()
    assert objects.names(Shop) == []
    with pytest.raises(TypeError, match="Use a plain def"):
        shop.forward()
    assert (shop.bad_result_untrue(), shop.converted()) == (1, [1])
    assert list(shop.pages()) == [1]


@pytest.mark.parametrize(("version", "words"), [(1, "cannot encode"), (2, "would not run it")])
def test_worker_hosts_the_class_and_keeps_the_errors_of_version_1(version, words) -> None:
    with WorkerProcess("unsendable.Shop", version=version) as worker:
        assert words in str(worker.call("pages").error)
        assert words in str(worker.read("bad_async_generator").error)
        assert worker.call("add") == 1


def test_replica_and_upgrade_warn(collector) -> None:
    with Cluster(1, Shop) as cluster:
        assert named(cluster.replicas[0].log) == BAD
        command = [*CONCOORD, "upgrade", "unsendable.Shop", "-b", cluster.address]
        here = CLASSES
        done = subprocess.run(command, cwd=here, capture_output=True, text=True, check=True)
        assert named(done.stderr) == BAD
    assert named(" ".join(collector.findings)) == BAD

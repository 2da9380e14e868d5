"""An upgrade says when it goes back to files that the cluster has had before."""

import json

from support.cluster import DURABLE, Cluster

SHOP = "class Shop:\n    def fee(self):\n        return {}\n"
WARNING = "Warning: this upgrade goes back to an earlier version of shop.py. "


def test_upgrade_to_an_earlier_version_of_a_file_warns(tmp_path):
    with Cluster(tmp_path, DURABLE, "--audit-log=audit", size=1) as cluster:

        def warns(fee, *words):
            (tmp_path / "shop.py").write_text(SHOP.format(fee))
            done = cluster.run("upgrade", *words, "-b", cluster.bootstrap)
            assert done.returncode == 0, done.stderr
            return WARNING in done.stderr

        (tmp_path / "shop.py").write_text(SHOP.format(1))
        cluster.serve([0], "-o", "shop.Shop")
        assert not warns(20, "Shop")
        assert not warns(300, "Shop")
        cluster.restart()
        assert warns(1, "Shop", "--dry-run")
        unattended = cluster.run("upgrade", "--wait", "-b", cluster.bootstrap)
        assert "To install them anyway, name a CLASS" in unattended.stderr
        assert cluster.ask("call", "fee").strip() == "300"
        assert warns(1, "Shop")
        assert cluster.ask("call", "fee").strip() == "1"
        assert not warns(1, "Shop"), "the cluster has this version now"
        assert not warns(1, "--rollback"), "a rollback goes back on purpose"
        assert warns(20, "Shop")

    records = map(json.loads, (tmp_path / "audit").read_text().splitlines())
    details = {it["detail"] for it in records if it["event"] == "code"}
    assert details == {"download of the code", "upgrade of the code"}


def test_host_with_other_files_warns_although_the_cluster_has_further_classes(tmp_path):
    warning = "the code on this host differs from the cluster's"
    with Cluster(tmp_path, DURABLE, size=1) as cluster:
        (tmp_path / "shop.py").write_text(SHOP.format(1))
        cluster.serve([0], "-o", "shop.Shop")
        cluster.ask("upgrade", "concoord.object.schedule.Schedule")
        for fee in 1, 20:
            (tmp_path / "shop.py").write_text(SHOP.format(fee))
            cluster.kill(0)
            cluster.serve([0], "-o", "shop.Shop")
            cluster.ask("call", "fee")
            assert (warning in cluster.log(0)) == (fee == 20)
        assert f"{warning} (shop.py)" in cluster.log(0)

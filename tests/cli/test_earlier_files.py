"""An upgrade goes back to files that the cluster has had before only with `--force`."""

import json

import pytest
from support.cluster import DURABLE, Cluster

SHOP = "class Shop:\n    def fee(self):\n        return {}\n"
REFUSAL = "an upgrade has replaced this version of shop.py"


@pytest.mark.long
def test_upgrade_to_an_earlier_version_of_a_file_needs_force(tmp_path):
    with Cluster(tmp_path, DURABLE, "--audit-log=audit", size=3) as cluster:

        def upgrade(fee, *words, code=0):
            (tmp_path / "shop.py").write_text(SHOP.format(fee))
            done = cluster.run("upgrade", *words, "-b", cluster.bootstrap)
            assert done.returncode == code, done.stderr
            return done.stderr

        (tmp_path / "shop.py").write_text(SHOP.format(1))
        cluster.serve([0, 1, 2], "-o", "shop.Shop")
        upgrade(20, "Shop")
        upgrade(300, "Shop")
        cluster.restart()
        assert f"this would be refused: {REFUSAL}" in upgrade(1, "Shop", "--dry-run")
        for words in ["Shop"], ["--wait"]:
            refused = upgrade(1, *words, code=8)
            assert REFUSAL in refused
            assert "add --force" in refused
        assert cluster.ask("call", "fee").strip() == "300"
        assert "goes back to an earlier version of shop.py" in upgrade(1, "Shop", "--force")
        assert cluster.ask("call", "fee").strip() == "1"
        assert "earlier version" not in upgrade(1, "Shop"), "the cluster has this version now"
        assert "earlier version" not in upgrade(1, "--rollback"), "a rollback goes back on purpose"
        assert REFUSAL in upgrade(20, "Shop", code=8)
        undone = upgrade(1, "Shop", code=8)
        assert "a rollback has undone this version of shop.py" in undone
        assert "out of date" not in undone
        assert "earlier version" not in upgrade(1, "Shop", "--force")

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

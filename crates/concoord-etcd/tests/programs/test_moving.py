"""Keys move from etcd to ConCoord and back, with their revisions and leases."""

import contextlib
import random
import signal
import subprocess

import grpc
import pytest
from certificates import Authority
from clients import ALL_KEYS, Grpc, revision_of
from comparison import first_difference
from servers import BIN, Etcd, run, wait_for

LEASES = {1: 1000, 2**63 - 1: 2000, 77: 3000}


@pytest.fixture
def connect(processes):
    return lambda *arguments: processes.enter_context(contextlib.closing(Grpc(*arguments)))


def test_import_copies_keys_revisions_and_leases(etcd, cluster, connect):
    source, target = connect(etcd.address), connect(cluster.addresses[2])
    fill(source)
    run(*cluster.command("etcd", "import", etcd.url))
    assert_same(source, target)
    assert revision(target) > revision(source)
    assert_usable(target)


def test_import_replaces_keys_only_on_request(etcd, cluster, connect):
    source, target = connect(etcd.address), connect(cluster.addresses[0])
    source.ok("Put", key=b"new", value=b"1")
    target.ok("LeaseGrant", ID=5, TTL=1000)
    for _ in range(10):
        target.ok("Put", key=b"old", lease=5)
    before = contents(target)
    command = cluster.command("etcd", "import", etcd.url)
    refused = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert refused.returncode != 0
    assert "--replace" in refused.stderr
    assert (contents(target), revision(target)) == (before, 11)

    run(*command, "--replace")
    assert_same(source, target)
    assert revision(target) > 11


def start_stalled_import(processes, etcd, cluster, connect, ttl):
    """Pause etcd once the import has copied the lease 1, which has the first and the last key."""
    source, target = connect(etcd.address), connect(cluster.addresses[0])
    for i in range(100):
        source.ok("Put", key=b"large/%d" % i, value=bytes(10**6))
    source.ok("LeaseGrant", ID=1, TTL=ttl)
    for key in b"a", b"z":
        source.ok("Put", key=key, lease=1)
    command = processes.start("import", *cluster.command("etcd", "import", etcd.url))
    wait_for("the lease", lambda: "leases" in target.ok("LeaseLeases"), interval_s=0.001)
    etcd.process.send_signal(signal.SIGSTOP)
    return command, target


def test_import_fails_if_a_lease_has_ended_since_its_renewal(processes, etcd, cluster, connect):
    command, target = start_stalled_import(processes, etcd, cluster, connect, ttl=1000)
    target.ok("LeaseRevoke", ID=1)
    etcd.process.send_signal(signal.SIGCONT)
    assert command.wait() != 0
    assert "the lease 1 has expired" in processes.log("import")


def test_import_fails_if_etcd_has_changed_meanwhile(processes, etcd, cluster, connect):
    command, _ = start_stalled_import(processes, etcd, cluster, connect, ttl=1000)
    command.send_signal(signal.SIGSTOP)
    etcd.process.send_signal(signal.SIGCONT)
    connect(etcd.address).ok("Put", key=b"late")
    command.send_signal(signal.SIGCONT)
    assert command.wait() == 1
    assert "the copy lacks these changes" in processes.log("import")


def test_leases_outlast_a_slow_import(processes, etcd, cluster, connect):
    command, target = start_stalled_import(processes, etcd, cluster, connect, ttl=6)
    target.ok("LeaseGrant", ID=2, TTL=7)
    wait_for("a longer lease to end", lambda: target.ok("LeaseTimeToLive", ID=2).get("TTL") == "-1")
    assert command.poll() is None, "the import has ended before etcd was paused"
    etcd.process.send_signal(signal.SIGCONT)
    assert command.wait() == 0, processes.log("import")
    assert len(target.ok("LeaseTimeToLive", ID=1, keys=True)["keys"]) == 2


def test_import_logs_in_as_a_user(etcd, cluster, connect, monkeypatch):
    for words in "put a 1", "user add root:secret", "auth enable":
        run(BIN / "etcdctl", "--endpoints", etcd.url, *words.split())
    monkeypatch.setenv("ETCDCTL_PASSWORD", "secret")
    run(*cluster.command("etcd", "import", etcd.url, "--user", "root"))
    assert connect(cluster.addresses[0]).ok("Range", key=b"a")["count"] == "1"


def test_import_shows_a_client_certificate(processes, cluster, connect):
    authority = Authority(processes.folder)
    certificate, key = authority.issue("etcd")
    etcd = Etcd(
        *(processes, f"--cert-file={certificate}", f"--key-file={key}"),
        *(f"--trusted-ca-file={authority.file}", "--client-cert-auth"),
        tls=authority.client("probe"),
    )
    certificate, key = authority.issue("client")
    files = (file.read_bytes() for file in (authority.file, key, certificate))
    source = connect(etcd.address, grpc.ssl_channel_credentials(*files))
    source.ok("Put", key=b"a", value=b"1")
    options = ["--cacert", authority.file, "--cert", certificate, "--key-file", key]
    run(*cluster.command("etcd", "import", etcd.url, *options))
    assert_same(source, connect(cluster.addresses[0]))


def test_etcd_starts_from_our_snapshot(processes, cluster, connect):
    source = connect(cluster.addresses[1])
    fill(source)
    file = processes.folder / "snapshot.db"
    run(BIN / "etcdctl", "--endpoints", cluster.urls[1], "snapshot", "save", file)
    status = run(BIN / "etcdutl", "snapshot", "status", file)
    assert int(status.split(",")[1]) == revision(source)
    run(BIN / "etcdctl", "snapshot", "restore", file, "--data-dir", processes.folder / "etcd")
    target = connect(Etcd(processes).address)
    assert_same(source, target)
    assert revision(target) == revision(source)
    assert_usable(target)
    target.ok("Compact", revision=revision(target), physical=True)


def fill(client):
    """Write 10,000 keys, some of them large, with versions, leases and deletions."""
    choose = random.Random(0)
    for lease, ttl in LEASES.items():
        client.ok("LeaseGrant", ID=lease, TTL=ttl)
    keys = [b"small/%d/" % i + choose.randbytes(i % 7) for i in range(10_000)]
    batches = [keys[i : i + 125] for i in range(0, len(keys), 125)]
    for batch in batches + [choose.sample(keys, 100) for _ in range(20)]:
        puts = [
            {
                "key": key,
                "value": choose.randbytes(choose.randrange(200)),
                "lease": choose.choice([0, 0, 0, 1, 2**63 - 1]),
            }
            for key in batch
        ]
        client.ok("Txn", success=[{"request_put": put} for put in puts])
    client.ok("Compact", revision=50)
    for i, size in enumerate([4000, 4096, 70_000, 10**6, 10**6, 10**6, 1_500_000, 1_500_000]):
        client.ok("Put", key=b"large/%d" % i, value=choose.randbytes(size))
    client.ok("Put", key=b"\0", value=b"first")
    client.ok("Put", key=b"\xff" * 5000, value=b"last")
    # No key that remains has the last revision.
    client.ok("DeleteRange", key=b"small/77", range_end=b"small/78")


def contents(client):
    leases = {}
    for lease in client.ok("LeaseLeases").get("leases", []):
        answer = client.ok("LeaseTimeToLive", ID=int(lease["ID"]), keys=True)
        assert int(answer["TTL"]) > int(answer["grantedTTL"]) - 300
        leases[lease["ID"]] = [answer["grantedTTL"], sorted(answer.get("keys", []))]
    return {"keys": client.ok("Range", **ALL_KEYS)["kvs"], "leases": leases}


def revision(client):
    return revision_of(client.ok("Range", key=b"a"))


def assert_same(source, target):
    difference = first_difference(contents(source), contents(target))
    assert not difference, repr(difference)[:2000]


def assert_usable(client):
    """Writes continue the versions and revisions, and leases still own their keys."""
    before = revision(client)
    client.ok("Put", key=b"large/0")
    [kv] = client.ok("Range", key=b"large/0")["kvs"]
    assert (kv["version"], int(kv["mod_revision"])) == ("2", before + 1)
    count = int(client.ok("Range", **ALL_KEYS, count_only=True)["count"])
    leased = len(client.ok("LeaseTimeToLive", ID=1, keys=True)["keys"])
    client.ok("LeaseRevoke", ID=1)
    assert int(client.ok("Range", **ALL_KEYS, count_only=True)["count"]) == count - leased

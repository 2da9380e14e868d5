"""CoreDNS answers from a key. Its client sends an invalid `:authority`."""

import contextlib

import pytest
from clients import Grpc
from servers import BIN, run, wait_for


@pytest.mark.skipif(not (BIN / "coredns").exists(), reason="CoreDNS needs micromamba")
def test_coredns_answers_from_a_key(processes, cluster):
    with contextlib.closing(Grpc(cluster.addresses[0])) as client:
        client.call("Put", {"key": b"/skydns/test/web", "value": b'{"host": "10.0.0.7"}'})
    plugin = f"etcd {{\n endpoint {' '.join(cluster.urls)}\n}}"
    (processes.folder / "Corefile").write_text(f"test:1053 {{\n bind 127.0.0.1\n {plugin}\n}}\n")
    processes.start("coredns", BIN / "coredns")
    wait_for("CoreDNS", lambda: "CoreDNS-" in processes.log("coredns"))
    # After some dozens of requests, the client sends the header again.
    answers = run("dig", "@127.0.0.1", "-p", 1053, "+short", *["web.test"] * 600)
    assert answers.split() == ["10.0.0.7"] * 600

"""Replicas that clients find by a domain name."""

from __future__ import annotations

import os
import signal
import threading
import time
from typing import TYPE_CHECKING

import pytest
from support.responder import Responder

import concoord
from concoord import exception
from concoord.proxy.counter import Counter

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.cluster import Cluster

COUNTER = "concoord.object.counter.Counter"


@pytest.fixture
def dns() -> Iterator[Responder]:
    with Responder("counterdomain.com") as responder:
        yield responder


def test_domain_name_resolves_to_replicas(cluster: Cluster, dns: Responder) -> None:
    cluster.start(COUNTER, 2)
    dns.set_replicas(cluster.addresses)
    counter = Counter(dns.bootstrap)
    counter.increment()
    assert counter.getvalue() == 1
    assert dns.bootstrap in repr(counter)
    concoord.close(counter)


def test_environment_variable_selects_the_dns_server(
    cluster: Cluster, dns: Responder, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.start(COUNTER)
    dns.set_replicas(cluster.addresses)
    monkeypatch.setenv("CONCOORD_DNS", dns.address)
    counter = Counter("counterdomain.com")
    assert counter.getvalue() == 0
    concoord.close(counter)


def test_client_finds_new_replicas_after_all_old_ones_left(
    cluster: Cluster, dns: Responder
) -> None:
    cluster.start(COUNTER)
    dns.set_replicas(cluster.addresses)
    counter = Counter(dns.bootstrap)
    counter.increment()
    cluster.start(COUNTER)
    dns.set_replicas(cluster.addresses[1:])
    cluster.replicas[0].terminate()
    assert cluster.replicas[0].wait(timeout=20) == 0
    counter.increment()
    assert counter.getvalue() == 2
    concoord.close(counter)


def test_error_names_the_dns_server(dns: Responder) -> None:
    with pytest.raises(exception.UnreachableError) as raised:
        Counter(dns.bootstrap, timeout=1)
    text = str(raised.value)
    assert f"counterdomain.com: {dns.address} knows no such name" in text
    dns.silent = True
    with pytest.raises(exception.UnreachableError, match=f"no answer yet from {dns.address}"):
        Counter(dns.bootstrap, timeout=0.3)
    with pytest.raises(exception.BootstrapError, match="names no DNS server"):
        Counter("counterdomain.com?dns=here")


def test_ctrl_c_ends_a_dns_query_at_once(dns: Responder, request: pytest.FixtureRequest) -> None:
    dns.silent = True
    # A shell starts background processes with SIGINT ignored.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    request.addfinalizer(lambda: signal.signal(signal.SIGINT, before))

    def interrupt() -> None:
        dns.was_asked.wait(20)
        os.kill(os.getpid(), signal.SIGINT)

    thread = threading.Thread(target=interrupt)
    thread.start()
    start = time.monotonic()
    with pytest.raises(KeyboardInterrupt):
        Counter(dns.bootstrap, timeout=60)
    assert time.monotonic() - start < 10
    thread.join()

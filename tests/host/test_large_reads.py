"""No read of the native protocol or the gateway ends a replica with a full quota."""

import contextlib
import itertools
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from parcels import Parcel
from support.cluster import DURABLE, Cluster
from support.dev import Api
from support.paths import CLASSES, CONCOORD

import concoord
from concoord.exception import QuotaError
from concoord.proxy import Map

LARGE = 3 << 20


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_hundreds_of_readers_fit_under_a_cap_of_1_gib(tmp_path):
    shutil.copy(CLASSES / "parcels.py", tmp_path)
    with Cluster(tmp_path, DURABLE) as cluster, ThreadPoolExecutor(600) as pool:
        cluster.environment.clear()
        cluster.start("parcels.Parcel", program=["prlimit", f"--data={1 << 30}", *CONCOORD])
        sessions = [concoord.Session(cluster.bootstrap, timeout=600) for _ in range(300)]
        for session in sessions:
            cluster.callback(session.close)
        parcels = [concoord.proxy_for(Parcel)(session=it) for it in sessions]
        maps = [Map(session=it) for it in sessions]
        parcels[0].pack(LARGE)
        readers = [concoord.events(parcel) for parcel in parcels]
        with contextlib.suppress(QuotaError):
            for key in itertools.count():
                maps[0].put(key, "x" * LARGE)

        def at_once(read, sources):
            return pool.map(lambda it: len(read(it)), sources)

        events = at_once(lambda it: next(it).value, readers)
        parcels[0].announce()
        assert set(events) == {LARGE}
        assert set(at_once(lambda it: it.get(0), maps * 2)) == {LARGE}
        assert set(at_once(lambda it: it.look(), parcels * 2)) == {LARGE}
        assert set(at_once(lambda it: it.look(), parcels[:5] * 120)) == {LARGE}
        assert len(maps[0].items()) == key
        token = cluster.ask("key", "client", "web", "--read", "*").strip()
        api = Api(f"http://{cluster.gateway()}", token)
        assert set(at_once(lambda it: api.ask("POST", "call/Map/get", [it]), range(30))) == {LARGE}
        commands = [("snapshot", "save", "/dev/null")] * 8 + [("status",), ("top",)]
        commands += [
            ("objects", "show", "Map", "--state"),
            ("objects", "history", "Map"),
            ("export",),
        ]
        list(pool.map(lambda words: cluster.ask(*words, "--timeout=5m"), commands))
        assert cluster.replicas[0].poll() is None
        assert "is replaced" not in cluster.log(0)

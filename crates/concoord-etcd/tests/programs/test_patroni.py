"""Patroni manages two PostgreSQL servers through two replicas and a witness."""

import json
from pathlib import Path

import psycopg
from certificates import Authority
from servers import CONCOORD, VENV, Cluster, fetch, kill, kill_tree, run, wait_for

# The shortest times that Patroni accepts, with room for retries.
TIMES = {"ttl": 20, "loop_wait": 1, "retry_timeout": 9}


def test_patroni_keeps_its_primary_when_a_replica_dies_and_fails_over_when_that_dies(processes):
    authority = Authority(processes.folder)
    certificate, key = authority.issue("replica")
    cluster = Cluster(processes, witness=True, tls=authority.client("probe"))
    cluster.start("--etcd-cert-file", certificate, "--etcd-key-file", key)
    token = run(
        CONCOORD, "key", "client", "patroni", "--write-keys", "/service/", "--key", cluster.key
    ).strip()
    access = {"cacert": str(authority.file), "username": "patroni", "password": token}
    primary = Node(processes, 0, cluster, access)
    wait_for("a primary", lambda: primary.answers("primary"), 120, 0.3)
    standby = Node(processes, 1, cluster, access)
    wait_for("a standby", lambda: standby.answers("replica"), 120, 0.3)

    # A demotion would end this connection.
    with primary.connect() as connection:
        connection.execute("create table deaths (replica int)")
        leader = cluster.leader()
        for victim in [leader, 1 - leader, 2]:
            cluster.kill(victim)
            # With a round each second, a lease that is not renewed would expire in this time.
            rounds = primary.rounds() + (TIMES["ttl"] + 2 if victim == leader else 5)
            wait_for("rounds of the primary", lambda n=rounds: primary.rounds() >= n, 90, 0.3)
            connection.execute("insert into deaths values (%s)", [victim])
            assert standby.answers("replica")
            cluster.start_replica(victim)
            cluster.wait_until_whole()
    assert "demot" not in processes.log(primary.name).lower()
    assert "promote" not in processes.log(standby.name).lower()

    with standby.connect() as connection:
        rows = "select * from deaths"
        wait_for("replication", lambda: len(connection.execute(rows).fetchall()) == 3)
        primary.kill()
        wait_for("the failover", lambda: standby.answers("primary"), interval_s=0.3)
        # Patroni says so once it has the lock, while PostgreSQL may still be a standby.
        writable = "select not pg_is_in_recovery()"
        wait_for("the promotion", lambda: connection.execute(writable).fetchone()[0])
        connection.execute("insert into deaths values (null)")
        assert len(connection.execute(rows).fetchall()) == 4


class Node:
    def __init__(self, processes, i, cluster, access):
        self.processes, self.name, self.port = processes, f"patroni{i}", 5432 + i
        self.api, self.data = f"127.0.0.1:{8008 + i}", processes.folder / f"postgres{i}"
        programs = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
        assert programs, "install Debian's package postgresql"
        address = f"127.0.0.1:{self.port}"
        configuration = {
            "scope": "test",
            "name": self.name,
            "restapi": {"listen": self.api, "connect_address": self.api},
            "etcd3": {"hosts": cluster.addresses, "protocol": "https", **access},
            "bootstrap": {
                "dcs": TIMES,
                "initdb": ["no-sync", {"locale": "C"}, {"encoding": "UTF8"}],
            },
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.data),
                "bin_dir": str(programs),
                "pgpass": f"{self.data}.pgpass",
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "pg_hba": ["host all,replication all 127.0.0.1/32 trust"],
                "parameters": {"unix_socket_directories": "", "fsync": "off"},
                "basebackup": {"checkpoint": "fast"},
            },
            "log": {"deduplicate_heartbeat_logs": False},
        }
        file = processes.folder / f"{self.name}.yml"
        file.write_text(json.dumps(configuration))
        # PostgreSQL refuses to run as root. In a user namespace, the same user has another id.
        unprivileged = ["unshare", "--map-user=65534", "--map-group=65534"]
        self.process = processes.start(self.name, *unprivileged, VENV / "patroni", file)
        processes.callback(self.kill)

    def answers(self, role):
        return json.loads(fetch(f"http://{self.api}/{role}"))["state"] == "running"

    def rounds(self):
        """Count how often Patroni has renewed its leadership."""
        return self.processes.log(self.name).count("the leader with the lock")

    def connect(self):
        return psycopg.connect(host="127.0.0.1", port=self.port, user="postgres", autocommit=True)

    def kill(self):
        """End Patroni and its server, which is not its child, as a power cut would."""
        kill(self.process)
        file = self.data / "postmaster.pid"
        if file.exists():
            kill_tree(int(file.read_text().split()[0]))
            file.unlink()

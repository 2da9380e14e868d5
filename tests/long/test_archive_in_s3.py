"""The archive in a bucket of SeaweedFS, behind a proxy that fails on request."""

import contextlib
import http.client
import http.server
import itertools
import json
import shutil
import socket
import threading
import time

import pytest
from cli.test_archive import lose_all_hosts
from support.bank import ACCOUNT, Bank
from support.cluster import Cluster
from support.paths import ROOT

WEED = shutil.which(ROOT / "target/seaweedfs/bin/weed") or shutil.which("weed")

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(300),
    pytest.mark.skipif(not WEED, reason="needs SeaweedFS"),
]

KEY, SECRET = "archiver", "only-for-this-test"


def free_ports(count):
    with contextlib.ExitStack() as stack:
        sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
        return [stack.enter_context(it).getsockname()[1] for it in sockets]


@pytest.fixture(scope="module")
def seaweed(tmp_path_factory):
    """The port of a server with the bucket `backups`."""
    with Cluster(folder := tmp_path_factory.mktemp("seaweed")) as host:
        keys = [{"accessKey": KEY, "secretKey": SECRET}]
        identity = {"name": KEY, "credentials": keys, "actions": ["Read", "Write", "List"]}
        (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        names = itertools.product(["master", "volume", "filer", "s3"], [".port", ".port.grpc"])
        ports = dict(zip(map("".join, names), free_ports(8), strict=True))
        options = "-s3 -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -s3.config=s3.json"
        options += " -dir=. -master.volumeSizeLimitMB=100 -volume.max=50 -s3.port.iceberg=0"
        options += "".join(f" -{name}={port}" for name, port in ports.items())
        host.spawn("weed", WEED, "server", *options.split())

        def is_listening():
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", ports["s3.port"])) == 0

        host.until(is_listening)
        master = f"-master=127.0.0.1:{ports['master.port']}.{ports['master.port.grpc']}"
        host.spawn("weed", WEED, "shell", master).communicate("s3.bucket.create -name backups\n")
        yield ports["s3.port"]


class Proxy(http.server.BaseHTTPRequestHandler):
    def forward(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        fault = next(self.server.faults, None)
        if fault == "silence":
            self.rfile.read()
            return
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.to)) as link:
            link.request(self.command, self.path, body, dict(self.headers))
            answer = link.getresponse()
            # The request has had its effect even so.
            self.send_response_only(fault or answer.status)
            for name in "Content-Length", "ETag", "Last-Modified":
                if name in answer.headers:
                    self.send_header(name, answer.headers[name])
            self.end_headers()
            self.wfile.write(answer.read())

    do_GET = do_PUT = do_DELETE = forward  # noqa: N815 - names of the base class


@pytest.fixture
def proxy(seaweed, monkeypatch):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as server:
        server.to, server.faults = seaweed, iter(())
        threading.Thread(target=server.serve_forever).start()
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", KEY)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        yield server
        server.shutdown()


def test_each_point_restores_after_the_loss_of_all_hosts(tmp_path, proxy):
    proxy.faults = itertools.cycle([None] * 20 + [500])
    with Bank(tmp_path / "old", size=3, url="s3://backups/lost") as bank:
        lose_all_hosts(bank, 20)


@pytest.mark.parametrize(("fault", "cause"), [(500, "500"), ("silence", "did not answer")])
def test_long_outage_is_reported_and_loses_nothing(tmp_path, proxy, fault, cause):
    with Bank(tmp_path / "bank", "--archive-keep=5s", url=f"s3://backups/{fault}") as bank:
        bank.open()
        first = bank.archived()
        proxy.faults = itertools.repeat(fault)
        for _ in range(30):
            bank["a"].book(1, "x" * 300_000)
            time.sleep(1)
        (archive,) = bank.archives()
        assert (archive["lag_seconds"] > 25, cause in archive["problem"]) == (True, True)
        proxy.faults = iter(())
        bank.archived()
        bank.until(lambda: len(bank.points()) == 1)
        assert bank.points()[0]["time"] > first
        assert bank.saved("a", "--path=balance") == 130
        assert SECRET not in bank.log(0)


@pytest.mark.usefixtures("proxy")
@pytest.mark.parametrize(
    ("variables", "cause"),
    [
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, "SignatureDoesNotMatch"),
        ({"AWS_ACCESS_KEY_ID": "wrong"}, "InvalidAccessKeyId"),
        ({"AWS_ENDPOINT_URL_S3": "http://127.0.0.1:1"}, "Connection refused"),
        ({"AWS_ENDPOINT_URL_S3": "127.0.0.1:1"}, "https://HOST"),
    ],
)
def test_wrong_settings_stop_a_new_replica(tmp_path, variables, cause):
    with Bank(tmp_path / "bank", url="s3://backups") as bank:
        bank.environment |= variables
        assert bank.launch(0, "replica", "-o", ACCOUNT).wait(60) != 0
        assert cause in bank.log(0)


@pytest.mark.usefixtures("proxy")
def test_keys_may_be_in_the_file_of_the_aws_command_line(tmp_path):
    file = tmp_path / "credentials"
    file.write_text(f"[shop]\naws_access_key_id = {KEY}\r\naws_secret_access_key = {SECRET}\n")
    with Bank(tmp_path / "bank", url="s3://backups/a b") as bank:
        bank.environment |= {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}
        bank.environment |= {"AWS_SHARED_CREDENTIALS_FILE": str(file), "AWS_PROFILE": "shop"}
        bank.open()
        bank.archived()
        assert "can be restored" in bank.output("archive", "verify", bank.url)

"""What a replica sends to Route 53 and to resolvers, in the cases that release 2.0 got wrong.

The tests of the Rust crates have all other cases.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import struct
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from support.dev import CONCOORD
from support.servers import reserved_port
from support.waiting import until

from concoord.testing import Cluster

DOMAIN = "example.test"
VALUES = "".join(f'<ResourceRecord><Value>"{it}"</Value></ResourceRecord>' for it in "za")
ANSWERS = {
    "/agent": json.dumps(
        dict.fromkeys(["AccessKeyId", "SecretAccessKey", "Token"], "AGENT")
        | {"Expiration": "2099-01-01T00:00:00Z"}
    ),
    "/rrset": "<ListResourceRecordSetsResponse><ResourceRecordSets><ResourceRecordSet>"
    f"<Name>{DOMAIN}.</Name><Type>TXT</Type><TTL>60</TTL><ResourceRecords>{VALUES}"
    "</ResourceRecords></ResourceRecordSet></ResourceRecordSets></ListResourceRecordSetsResponse>",
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        self.server.requests.append((self.path, body))
        self.server.key_ids.update(re.findall("Credential=(.*?)/", str(self.headers)))
        answer = next((text for path, text in ANSWERS.items() if path in self.path), "")
        self.send_response(200)
        self.end_headers()
        self.wfile.write(answer.encode())

    do_POST = do_GET  # noqa: N815

    def log_message(self, *_):
        pass


@pytest.fixture
def aws(monkeypatch, tmp_path):
    """A server that plays Route 53, a proxy and the agent of a container."""
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests, server.url = [], f"http://127.0.0.1:{server.server_port}"
        server.key_ids = set()
        for name, value in {
            "HOME": str(tmp_path),
            "AWS_ENDPOINT_URL": server.url,
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{server.url}/agent",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": server.url,
        }.items():
            monkeypatch.setenv(name, value)
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        yield server
        server.shutdown()


def publishing():
    return Cluster(1, options=["-n", DOMAIN, "-r", "--hosted-zone", "Z1"])


def test_failed_source_of_keys_is_reported_and_no_other_identity_is_used(aws, tmp_path):
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/config").write_text("[default]\ncredential_process = false\n")
    with publishing() as cluster:
        until(lambda: aws.requests or "credential_process gives no" in cluster.replicas[0].log)
    assert not aws.requests


@pytest.mark.parametrize(
    ("file", "text", "cause"),
    [
        (".aws/credentials", "[default]\nAWS_ACCESS_KEY_ID = ID\nAWS_SECRET_ACCESS_KEY = s\n", ""),
        ("concoord/CONFIG", "AWS_ACCESS_KEY_ID=ID \nAWS_SECRET_ACCESS_KEY=s \n", ""),
        (".aws/credentials", "[default]\naws_secret_access_key=s\n", "lacks aws_access_key_id"),
        *(
            (".aws/credentials", f"[default]\naws_secret_access_key=s\naws_access_key_id={it}", why)
            for it, why in [("", "is empty"), ('"ID"', "quotes"), ("ID # old", "")]
        ),
    ],
)
def test_saved_keys_are_used_or_their_flaw_is_named(aws, monkeypatch, tmp_path, file, text, cause):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / file).parent.mkdir()
    (tmp_path / file).write_text(text)
    command = [*CONCOORD, "route53", "clean", "-n", DOMAIN, "--hosted-zone", "Z1"]
    assert cause in subprocess.run(command, capture_output=True, text=True, check=False).stderr
    assert aws.key_ids == (set() if cause else {"ID"})


def test_requests_go_through_the_proxy(aws, monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", aws.url)
    with publishing():
        [path, *_] = until(lambda: [path for path, _ in aws.requests if "/rrset" in path])
    assert path.startswith("http://"), "only a proxy gets a whole URL"


def test_foreign_texts_are_deleted_in_the_listed_order(aws):
    with publishing():
        [body, *_] = until(lambda: [body for _, body in aws.requests if body])
    deletion = body.partition("DELETE")[2].partition("</Change>")[0].replace("&quot;", '"')
    assert deletion.index('"z"') < deletion.index('"a"'), "the values are sorted"


def test_refusal_of_an_edns_query_has_an_opt_record():
    update, not_implemented = 5 << 11, 4
    question = b"\x07example\x04test\0" + struct.pack(">HH", 6, 1)
    opt = b"\0" + struct.pack(">HHIH", 41, 1232, 0, 0)
    with contextlib.ExitStack() as stack:
        port = stack.enter_context(reserved_port())
        options = ["-n", DOMAIN, "--dns-addr", "127.0.0.1", "--dns-port", str(port)]
        stack.enter_context(Cluster(1, options=options))
        resolver = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        resolver.settimeout(20)
        query = struct.pack(">6H", 7, update, 1, 0, 0, 1) + question + opt
        resolver.sendto(query, ("127.0.0.1", port))
        _, flags, *_, additional = struct.unpack_from(">6H", resolver.recv(512))
    assert flags & 15 == not_implemented
    assert additional == 1, "the answer has no OPT record"

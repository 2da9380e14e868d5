"""The archive when its S3 provider fails, its mount is missing, or a key is wrong."""

import collections
import json
import os
import shutil
import ssl
import subprocess
import sys
from pathlib import Path

import pytest
from support import bucket as fake
from support.bank import ACCOUNT, Bank
from support.needs import require
from support.paths import CONCOORD

import concoord

URL = "s3://bucket/shop"
BALLAST = 3 << 20


@pytest.fixture
def bucket(monkeypatch, tmp_path):
    for name in [it for it in os.environ if it.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with fake.serving() as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", server.url)
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
        monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
        monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        yield server


def is_download(request):
    return request.command == "GET" and bool(request.key)


@pytest.mark.long
def test_errors_of_the_provider_cost_no_finished_part(bucket, tmp_path):
    attempts = collections.Counter()

    def refuse_each_file_at_first(request):
        if request.key.endswith((".part", ".point")):
            attempts[request.command, request.key] += 1
            # Refuse five times, since the S3 library hides up to four failures by retrying.
            if attempts[request.command, request.key] <= 5:
                return 503, "SlowDown"
        return None

    with Bank(tmp_path / "bank", url=URL) as bank:
        bank.open()
        bank.archived()
        bucket.refusal = refuse_each_file_at_first
        bank["a"].book(1, "x" * BALLAST)
        bank["b"].book(1, "y" * BALLAST)
        bank.archived()
        assert bank.saved("b", "--path=balance") == 101
    assert not any(command == "DELETE" for command, _ in attempts)


@pytest.mark.long
def test_bucket_with_object_lock_gets_checksums(bucket, tmp_path):
    def refuse_without_checksum(request):
        if request.command == "PUT" and "x-amz-checksum-sha256" not in request.headers:
            return 400, "InvalidRequest"
        return None

    bucket.refusal = refuse_without_checksum
    with Bank(tmp_path / "bank", url=URL) as bank:
        bank.open()
        bank["a"].book(1)
        bank.archived()
        assert bank.saved("a", "--path=balance") == 101


@pytest.mark.long
def test_file_that_cannot_be_read_is_not_called_damaged(bucket, tmp_path):
    bucket.refusal = lambda request: is_download(request) and (403, "AccessDenied")
    with Bank(tmp_path / "bank", url=URL) as bank:
        bank.open()
        bank.archived()
        assert "can't be read with these keys" in bank.log(0)
        assert bank.metrics(0)["concoord_archive_failing"] == 0
        verified = bank.run("archive", "verify", URL)
        assert verified.returncode == 1
        assert "s3:GetObject" in verified.stderr
        assert "damaged" not in verified.stdout + verified.stderr


def test_keys_of_another_provider_may_have_any_form(bucket, tmp_path):
    with Bank(tmp_path / "bank", url=URL) as bank:
        bank.environment |= {"AWS_ACCESS_KEY_ID": "id\n", "AWS_SECRET_ACCESS_KEY": "it's mine\n"}
        bank.open()
        bank.archived()
    assert bucket.key_ids == {"id"}


@pytest.mark.long
def test_new_leader_that_cannot_read_the_last_point_uploads_a_full_one(bucket, tmp_path):
    with Bank(tmp_path / "bank", url=URL) as bank:
        bank.open()
        bank.archived()
        bank.session.close()
        bank.stop(0)
        bucket.refusal = lambda request: is_download(request) and (401, "Unauthorized")
        bank.open()
        bank.archived()
        assert [it["full"] for it in bank.points()].count(True) == 2


def test_foreign_key_spoils_no_listing(bucket, tmp_path):
    bucket.files["shop/notes//a.txt"] = b"a"
    with Bank(tmp_path / "bank", url=URL) as bank:
        bank.open()
        assert bank.archived()


@pytest.mark.usefixtures("bucket")
def test_unknown_profile_is_refused(tmp_path):
    with Bank(tmp_path / "bank", url=URL) as bank:
        bank.environment |= {"AWS_ACCESS_KEY_ID": "", "AWS_PROFILE": "misspelt"}
        assert bank.launch(0, "replica", "-o", ACCOUNT).wait(60) != 0
        assert "AWS_PROFILE names misspelt, which does not exist" in bank.log(0)


def test_profile_names_a_program_and_an_endpoint(bucket, tmp_path):
    keys = {"Version": 1, "AccessKeyId": "of-program", "SecretAccessKey": "secret"}
    (tmp_path / "keys.py").write_text(f"print({json.dumps(keys)!r})")
    (tmp_path / "config").write_text(
        f"[default]\ncredential_process = {sys.executable} {tmp_path / 'keys.py'}\nservices = own\n"
        f"[services own]\nsts =\n  endpoint_url = http://127.0.0.1:1\n"
        f"s3 =\n  endpoint_url = {bucket.url}\n"
    )
    with Bank(tmp_path / "bank", url=URL) as bank:
        bank.environment |= {"AWS_ACCESS_KEY_ID": "", "AWS_ENDPOINT_URL_S3": ""}
        # If the replica ignored the endpoint, this dead proxy would keep its requests on this host.
        bank.environment["HTTPS_PROXY"] = bank.environment["https_proxy"] = "http://127.0.0.1:1"
        bank.open()
        bank.archived()
    assert bucket.key_ids == {"of-program"}


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        ("http://s3.test:9000/", "http://bucket.s3.test:9000"),
        ("http://bucket.s3.test", "http://bucket.s3.test"),
        ("http://buckets.test", "http://bucket.buckets.test"),
        ("http://s3.test/bucket", "http://s3.test/bucket"),
        ("http://127.0.0.1:9000", "http://127.0.0.1:9000/bucket"),
    ],
)
def test_virtual_hosted_request_names_its_bucket_once(bucket, monkeypatch, endpoint, expected):
    # The mock is also the proxy, so it gets the whole URL of each request. No name is resolved.
    monkeypatch.setenv("AWS_PROXY_URL", bucket.url)
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", endpoint)
    monkeypatch.setenv("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "True")
    urls = []
    bucket.refusal = lambda request: urls.append(request.path)
    subprocess.run([*CONCOORD, "archive", "list", URL], capture_output=True, check=False)
    assert {url.partition("?")[0].rstrip("/") for url in urls} == {expected}


@pytest.mark.parametrize(
    ("style", "variable", "name", "expected"),
    [
        ("virtual", "", "bucket", {"http://bucket.s3.test"}),
        ("virtual", "", "with.dot", {"http://s3.test/with.dot"}),
        ("virtual", "false", "bucket", {"http://s3.test/bucket"}),
        ("path", "", "bucket", {"http://s3.test/bucket"}),
        ("host", "", "bucket", set()),
    ],
)
def test_profile_chooses_the_addressing_style(bucket, monkeypatch, style, variable, name, expected):
    config = f"[default]\ns3 =\n  addressing_style = {style}\n"
    Path(os.environ["AWS_CONFIG_FILE"]).write_text(config)
    # The mock is the proxy, as above.
    monkeypatch.setenv("AWS_PROXY_URL", bucket.url)
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "http://s3.test")
    monkeypatch.setenv("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", variable)
    urls = []
    bucket.refusal = lambda request: urls.append(request.path)
    command = [*CONCOORD, "archive", "list", f"s3://{name}/shop"]
    done = subprocess.run(command, capture_output=True, check=False)
    assert {url.partition("?")[0].rstrip("/") for url in urls} == expected
    assert (b"write virtual, path or auto" in done.stderr) == (not expected)


@pytest.mark.usefixtures("bucket")
@pytest.mark.parametrize("words", [f"archive list {URL}", "route53 clean -n shop.test"])
def test_profile_names_the_certificate_authorities(monkeypatch, tmp_path, words):
    require("openssl")
    create = (
        "openssl req -x509 -newkey ed25519 -nodes -keyout key -out chain -subj /CN=test "
        "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    )
    subprocess.run(create.split(), cwd=tmp_path, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "chain", tmp_path / "key")

    def errors_with(line):
        Path(os.environ["AWS_CONFIG_FILE"]).write_text(f"[default]\n{line}\n")
        command = [*CONCOORD, *words.split()]
        return subprocess.run(command, capture_output=True, text=True, check=False).stderr

    with fake.serving(tls) as server:
        server.refusal = lambda _request: (403, "AccessDenied")
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", server.url)
        monkeypatch.setenv("AWS_ENDPOINT_URL_ROUTE_53", server.url)
        assert "certificate" in errors_with("")
        assert "ca_bundle names: it has no certificate" in errors_with(f"ca_bundle={tmp_path}/key")
        assert not server.key_ids
        errors_with(f"ca_bundle = {tmp_path}/chain")
        assert server.key_ids == {"id"}


@pytest.mark.long
def test_new_leader_continues_the_chain(tmp_path):
    with Bank(tmp_path / "bank", size=3, interval=1) as bank:
        bank.open()
        bank["a"].book(1, "x" * BALLAST)
        bank.archived()
        bank["b"].book(1)
        bank.archived()
        before = bank.points()
        bank.kill(bank.leader())
        bank["b"].book(1)
        bank.until(lambda: bank.saved("b", "--path=balance") == 102)
        added = bank.points()[len(before) :]
        assert {it["chain"] for it in added} == {before[-1]["chain"]}
        assert sum(it["bytes"] for it in added) < BALLAST / 10
        assert "can be restored" in bank.output("archive", "verify", bank.url)


@pytest.mark.long
def test_follower_reports_a_folder_that_is_not_the_leaders(tmp_path):
    with Bank(tmp_path / "bank", interval=0) as bank:
        bank.open("--archive", bank.url, "--archive-interval=0.3")
        bank.archived()
        # Give the follower another, empty folder, as if its host lacked the archive's mount.
        bank.serve([1], "--archive", tmp_path / "local", "--archive-interval=0.3")
        bank.until(lambda: "sees none of the leader's files" in bank.ask("status"))
        assert bank.metrics(1)["concoord_archive_failing"] == 1


def test_mount_point_gets_no_backup_after_the_loss_of_its_mount(tmp_path):
    with Bank(tmp_path / "bank") as bank:
        bank.open()
        bank.archived()
        archive = Path(bank.url)
        (cluster,) = archive.iterdir()
        cluster.rename(tmp_path / "away")
        bank["a"].book(1)
        bank.until(lambda: "has vanished" in bank.ask("status"))
        assert list(archive.iterdir()) == []
        shutil.move(tmp_path / "away", cluster)
        bank.archived()
        assert bank.saved("a", "--path=balance") == 101


@pytest.mark.long
def test_removed_key_verifies_old_points_but_restores_none(tmp_path):
    with Bank(tmp_path / "bank") as bank:
        bank.open()
        old_point = bank.archived()
        bank["a"].book(1)
        bank.archived()
        key = "--key", tmp_path / "key"
        old_id = (tmp_path / "key").read_text().split("concoord-key-")[1].split("-")[0]
        bank.output("key", "client", "web", "--read", "*", "-o", tmp_path / "web")
        bank.callback(concoord.Session(f"{bank.bootstrap}?key={tmp_path / 'web'}").close)
        bank.ask("key", "rotate", *key)
        removed = bank.run("key", "remove", old_id, *key, "-b", bank.bootstrap)
        assert "These clients need a new token: web" in removed.stderr
        assert "can be restored" in bank.output("archive", "verify", bank.url)
        with Bank(tmp_path / "new", interval=0) as new:
            assert new.launch(0, "snapshot", "restore", bank.url, "--at", old_point).wait(60) != 0
            assert "--trust" in new.log(0)
        old_object = "Account", "0", "--backup", bank.url, "--at", old_point
        refused = bank.run("objects", "restore", *old_object, *key, "-b", bank.bootstrap)
        assert f"was signed by the key {old_id}, which" in refused.stderr

        (tmp_path / "key.removed").unlink()
        verified = bank.run("archive", "verify", bank.url)
        assert verified.returncode == 1
        assert "no point is damaged" in verified.stderr


@pytest.mark.long
def test_corrected_endpoint_in_a_profile_needs_no_restart(bucket, tmp_path, monkeypatch):
    def write_profile(url):
        (tmp_path / "config").write_text(f"[default]\nendpoint_url = {url}\n")

    monkeypatch.delenv("AWS_ENDPOINT_URL_S3")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "no-authorities"))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path / "no-authorities"))
    write_profile(bucket.url)
    with fake.serving() as wrong, Bank(tmp_path / "bank", url=URL) as bank:
        bank.open()
        bank.stop(0)
        wrong.refusal = lambda _: (403, "AccessDenied")
        write_profile(wrong.url)
        bank.open()
        bank.until(lambda: bank.archives()[0]["problem"])
        write_profile(bucket.url)
        bank["a"].book(1)
        bank.archived()

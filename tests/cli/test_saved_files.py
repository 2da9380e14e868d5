"""Files as editors and shells save them give the same results as clean ones."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest
from support.dev import CONCOORD

import concoord

SHOP = '''\
import concoord
from decimal import Decimal as Money

class Shop:
    """Sells crème."""

    def __init__(self):
        self.sold = 0

    def sell(self, price: Money) -> str:
        self.sold += 1
        return """é
1"""

    def fail(self):
        raise ValueError("é")
'''

FORMS = {
    "bom-crlf": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "coding": lambda text: f"# -*- coding: cp1252 -*-\n{text}".encode("cp1252"),
}


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")


def run(*words, code=0):
    done = subprocess.run([*CONCOORD, *words], capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_keys_and_tokens_are_read_as_powershell_saves_them(shared, encoding):
    for text in (
        run("key", "show"),
        run("key", "client", "web", "--call", "*", "-b", shared.bootstrap),
    ):
        line = next(line for line in text.split() if line.startswith("concoord-"))
        Path("file").write_text(f"{line}\r\n", encoding)
        Path("file").chmod(0o600)
        assert run("call", "getvalue", "-b", shared.bootstrap, "--key", "file") == "0\n"


@pytest.mark.parametrize("form", ['"{}"', "Bearer {}", "TOKEN={}"])
def test_text_around_a_token_is_named(shared, form):
    run("key", "client", "web", "--call", "*", "-o", "file", "-b", shared.bootstrap)
    Path("file").write_text(form.format(Path("file").read_text().split()[-1]))
    errors = run("call", "get", "-b", shared.bootstrap, "--key", "file", code=8)
    assert "must start with concoord-token-" in errors, errors


@pytest.mark.cluster
def test_quotes_around_a_path_are_refused_before_anything_is_created(monkeypatch):
    assert "remove them" in run("key", "show", "--key", '"keys"', code=2)
    assert "remove them" in run("restore", "backup", "-b", "'./data'", code=2)
    for place in '"./data"', "./data\r\n", Path('"data"'):
        with pytest.raises(ValueError, match="remove them"):
            concoord.open(place)
    monkeypatch.setenv("CONCOORD_KEY_FILE", '"keys"')
    assert "CONCOORD_KEY_FILE has quotes" in run("key", "show", code=2)
    assert not list(Path().iterdir())


def test_advice_on_a_key_file_works_in_a_container():
    run("key", "show", "--key", "keys")
    Path("keys").chmod(0o644)
    errors = run("key", "show", "--key", "keys", code=1)
    assert "defaultMode: 0440" in errors, errors
    errors = run("key", "show", "--key", "keys/below", code=1)
    assert "--key or CONCOORD_KEY_FILE" in errors, errors


def test_file_without_a_certificate_is_named():
    Path("binary.der").write_bytes(b"\x30\x82\x01\x0a")
    files = "--tls-cert", "binary.der", "--tls-key", "binary.der"
    errors = run("gateway", "-b", "127.0.0.1:1", "--listen", "127.0.0.1:0", *files, code=2)
    assert "binary.der: it has no certificate in the PEM format" in errors


@pytest.mark.long_after(1)
@pytest.mark.heavy
@pytest.mark.parametrize("form", FORMS)
def test_source_is_checked_and_gets_its_proxy(form):
    results = []
    for encode in str.encode, FORMS[form]:
        Path("shop.py").write_bytes(encode(SHOP + "    def __len__(self): return id(self)\n"))
        run("object", "-o", "Shop")
        [finding] = json.loads(run("check", "shop.Shop", "--json", code=14))
        assert finding.pop("line") == len(Path("shop.py").read_bytes().splitlines())
        results.append([finding, *(Path(f"shopproxy.{it}").read_bytes() for it in ("py", "pyi"))])
    assert results[0] == results[1]


@pytest.mark.long
@pytest.mark.parametrize("form", FORMS)
def test_source_is_hosted_upgraded_and_written_back(cluster, tmp_path, form):
    cluster.checks_classes = True
    Path("shop.py").write_bytes(FORMS[form](SHOP))
    cluster.start("shop.Shop", folder=tmp_path)
    with concoord.connect(cluster.bootstrap) as shop:
        assert (shop.__doc__, shop.sell(1)) == ("Sells crème.", "é\n1")
        with pytest.raises(ValueError, match="é") as raised:
            shop.fail()
        assert 'raise ValueError("é")' in str(raised.getrepr())
        Path("shop.py").write_bytes(changed := FORMS[form](SHOP.replace('1"""', '2"""')))
        run("upgrade", "shop.Shop", "-b", cluster.bootstrap)
        assert shop.sell(1) == "é\n2"
    run("classes", "--write", "copy", "-b", cluster.bootstrap)
    assert Path("copy/shop.py").read_bytes() == changed


@pytest.mark.parametrize("module", ["my-shop", "01_shop"])
@pytest.mark.long
def test_class_in_a_file_that_no_import_can_name_is_called(cluster, tmp_path, module):
    Path(f"{module}.py").write_text(SHOP)
    cluster.start(f"{module}.Shop", folder=tmp_path)
    with concoord.connect(cluster.bootstrap) as shop:
        assert shop.sell(1) == "é\n1"
    assert "No problems" in run("check", f"{module}.Shop")
    assert "Rename that file" in run("object", "-o", f"{module}.Shop", code=4)

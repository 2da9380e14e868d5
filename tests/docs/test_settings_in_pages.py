"""Checks the blocks of the pages that are settings or records, or that no test can run whole.

No test runs these blocks as they stand:

- `pip`, `cargo`, `micromamba`, `useradd` and `systemctl` change the host. `test_deploy.py` runs the
  commands of the systemd units.
- `docker` and `kubectl` need a container runtime. `test_restore_guides.py` runs the `concoord`
  commands in these lines.
- `concoord replica -r` and archives in S3 need Amazon. `test_deploy_guides.py` parses the options.
- The benchmarks take too long at their full sizes. `tests/long/test_benches.py` runs them briefly.
"""

import json
import re
import subprocess
import tomllib
from pathlib import Path

import pytest
import yaml
from support.needs import require
from support.pages import blocks
from support.paths import CONCOORD, ROOT
from support.waiting import until

from concoord.testing import Cluster

pytestmark = pytest.mark.pages


def test_services_of_compose_share_the_volume_of_their_folder() -> None:
    (compose,) = map(yaml.safe_load, blocks("docs/guide/folder.md", "yaml"))
    (mount,) = {it for service in compose["services"].values() for it in service["volumes"]}
    assert mount.partition(":")[0] in compose["volumes"]


def test_containers_find_their_token_where_it_is_mounted() -> None:
    compose, pod = map(yaml.safe_load, blocks("docs/guide/containers.md", "yaml"))
    web = compose["services"]["web"]
    (secret,) = set(web["secrets"]) & set(compose["secrets"])
    assert web["environment"] == {"CONCOORD_KEY_FILE": f"/run/secrets/{secret}"}

    (container,), (volume,) = pod["spec"]["containers"], pod["spec"]["volumes"]
    (mount,) = container["volumeMounts"]
    assert mount["name"] == volume["name"]
    path = f"{mount['mountPath']}/token"
    assert container["env"] == [{"name": "CONCOORD_KEY_FILE", "value": path}]


def test_settings_for_systemd_have_the_names_of_the_supplied_file() -> None:
    (shown,) = blocks("docs/guide/production.md", "ini")
    supplied = (ROOT / "deploy/systemd/concoord.env").read_text()
    assert re.findall(r"(?m)^\w+=", shown) == re.findall(r"(?m)^\w+=", supplied)


def test_dependencies_of_the_rust_guide_are_those_of_the_example() -> None:
    (shown,) = (tomllib.loads(it)["dependencies"] for it in blocks("docs/guide/rust.md", "toml"))
    used = tomllib.loads((ROOT / "examples/cart/Cargo.toml").read_text())["dependencies"]
    del shown["concoord-server"]["version"], used["concoord-server"]["path"]
    assert shown == used


def test_nginx_accepts_the_location_of_the_gateway(tmp_path: Path) -> None:
    require("nginx")
    (location,) = blocks("docs/guide/http.md", "nginx")
    kinds = "client_body", "proxy", "fastcgi", "scgi", "uwsgi"
    folders = "".join(f"{kind}_temp_path temp;" for kind in kinds)
    server = f"server {{ listen unix:socket; {location} }}"
    settings = f"pid nginx.pid; events {{}} http {{ access_log off; {folders} {server} }}"
    (tmp_path / "nginx.conf").write_text(settings)
    command = ["nginx", "-t", "-p", tmp_path, "-e", "stderr", "-c", "nginx.conf"]
    subprocess.check_call(command, cwd=tmp_path)


@pytest.mark.cluster
def test_audit_log_has_the_record_that_the_page_shows(tmp_path: Path) -> None:
    (shown,) = map(json.loads, blocks("docs/security.md", "json"))
    with Cluster(1) as cluster:
        save = ["snapshot", "save", tmp_path / "backup", "-b", cluster.address]
        subprocess.check_call([*CONCOORD, *save])
        (replica,) = cluster.replicas
        until(lambda: '"event":"backup"' in replica.log)
        record = json.loads(re.search(r'\{.*"event":"backup".*\}', replica.log)[0])
    assert (record.keys(), record["detail"]) == (shown.keys(), shown["detail"])


def test_benchmarks_have_the_options_that_the_page_shows() -> None:
    text = "".join(blocks("docs/performance.md", "console"))
    for name, options in re.findall(r"(?m)^\$ benches/run (\S+)(.*)", text):
        load = ROOT / "benches/loads" / name.replace("-", "_")
        files = load.glob("*.py") if load.is_dir() else [load.with_suffix(".py")]
        source = "".join(file.read_text() for file in files)
        assert [it for it in re.findall(r"--[\w-]+", options) if f'"{it}"' not in source] == []

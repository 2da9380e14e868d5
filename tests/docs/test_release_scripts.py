"""The scripts that a release needs. Nothing here reaches a registry."""

import json
import platform
import runpy
import shutil
import subprocess
import threading
import time

import pytest
from support.paths import ROOT


def test_notices_have_each_text_once_with_its_crates(tmp_path):
    def crate(name, licence, files):
        for path, text in files.items():
            (tmp_path / name / path).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name / path).write_text(text)
        manifest = tmp_path / name / "Cargo.toml"
        return {"name": name, "version": "1.0.0", "license": licence, "manifest_path": manifest}

    notices = runpy.run_path(str(ROOT / "scripts/lib/notices.py"))["notices"]
    text = notices(
        [
            crate("a", "MIT", {"LICENSE-MIT": "shared", "c/COPYING": "bundled", "lib.rs": "code"}),
            crate("b", "MIT", {"license.txt": "shared\n"}),
            crate("c", "Apache-2.0/MIT", {}),
        ]
    )
    assert "a 1.0.0 (MIT)\nb 1.0.0 (MIT)\n\nshared\n" in text
    assert "a 1.0.0 (MIT)\n\nbundled\n" in text
    assert "c 1.0.0 (Apache-2.0/MIT)\n" in text
    assert "code" not in text
    with pytest.raises(SystemExit, match="d has no text for its licence, MIT"):
        notices([crate("d", "MIT", {})])


def test_publishing_skips_what_exists_and_waits_at_the_limit(monkeypatch):
    def crate(name, *needs, publish=None):
        dependencies = [{"name": each, "req": "^2"} for each in needs]
        return {"name": name, "publish": publish, "dependencies": dependencies}

    crates = [crate("c", "b"), crate("b", "a", "serde"), crate("a"), crate("t", "c", publish=[])]
    errors = ["a@2.0.0 already exists on crates.io", "(status 429 Too Many Requests)", "", "denied"]
    steps = []

    def run(command, **_):
        if command[1] == "metadata":
            return subprocess.CompletedProcess(command, 0, json.dumps({"packages": crates}), "")
        steps.append(command[command.index("--package") + 1])
        error = errors.pop(0)
        return subprocess.CompletedProcess(command, 101 if error else 0, "", error)

    def sleep(seconds):
        # Clients of other tests may still have threads.
        if threading.current_thread() is threading.main_thread():
            steps.append(seconds)

    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setattr(time, "sleep", sleep)
    with pytest.raises(SystemExit, match="denied"):
        runpy.run_path(str(ROOT / "scripts/lib/publish_crates.py"), run_name="__main__")
    assert steps == ["a", "b", 600, "b", "c"]


def test_wheel_for_musl_is_built_for_that_target_and_tried_on_alpine(tmp_path):
    programs = tmp_path / ".venv/bin"
    programs.mkdir(parents=True)
    (tmp_path / "scripts").mkdir()
    shutil.copy(ROOT / "scripts/package", tmp_path / "scripts")
    # Each tool only notes its arguments. Docker fails, as it does if the smoke test fails.
    tools = "rustup", "python", "maturin", "twine", "abi3audit", "docker"
    for tool in tmp_path / "scripts/setup", *(programs / it for it in tools):
        code = 7 if tool.name == "docker" else 0
        tool.write_text(f'#!/bin/sh\necho "{tool.name} $*" >>calls\nexit {code}\n')
        tool.chmod(0o755)
    assert subprocess.call([tmp_path / "scripts/package", "musl-wheel"]) == 7
    calls = dict(it.split(" ", 1) for it in (tmp_path / "calls").read_text().splitlines())
    target = f"{platform.machine()}-unknown-linux-musl"
    assert calls["rustup"] == f"target add {target}"
    assert calls["maturin"].endswith(f"--target {target} --compatibility musllinux_1_2")
    assert "-alpine python scripts/lib/smoke.py " in calls["docker"]
    assert not (tmp_path / "dist").exists()

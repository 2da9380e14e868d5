"""The fingerprint of the code that must match on all replicas."""

from __future__ import annotations

import compileall
import json
import os
import shutil
import signal
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from support.cluster import Cluster as Processes
from support.frames import WorkerProcess
from support.waiting import until

import concoord
from concoord._base.code_notes import is_note

SHOP = """
from shop import rules
import pricing

class Shop:
    def limit(self):
        return rules.LIMIT + pricing.PRICE

    def migrations(self):
        return getattr(self, "migrated", 0)

    def __concoord_migrate__(self):
        self.migrated = self.migrations() + 1
"""
NAME = "shop.store.Shop"


def install(folder: Path, name: str, version: str, source: str) -> None:
    """Install a package with one module, as pip does."""
    (folder / f"{name}.py").write_text(source)
    for old in folder.glob(f"{name}-*.dist-info"):
        shutil.rmtree(old)
    info = folder / f"{name}-{version}.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
    (info / "RECORD").write_text(f"{name}.py,,\n{name}-{version}.dist-info/METADATA,,\n")


def make_shop(folder: Path, limit: int = 1, price: str = "1.0") -> Path:
    """Write a class that imports a local module and an installed package."""
    (folder / "shop").mkdir(parents=True)
    (folder / "shop" / "__init__.py").write_text("")
    (folder / "shop" / "store.py").write_text(SHOP)
    (folder / "shop" / "rules.py").write_text(f"LIMIT = {limit}\n")
    install(folder, "pricing", price, "PRICE = 1\n")
    return folder


def code(folder: Path, name: str) -> dict[str, str]:
    with WorkerProcess(name, folder=folder) as worker:
        assert worker.loaded[0] == "loaded", worker.loaded
        return worker.loaded[2]


def kill_worker(cluster: Processes) -> None:
    replica = cluster.replicas[0].pid
    (worker,) = Path(f"/proc/{replica}/task/{replica}/children").read_text().split()
    os.kill(int(worker), signal.SIGKILL)


def upgrade(cluster: Processes, folder: Path, *words: str) -> dict:
    done = cluster.run("upgrade", *words, "--json", "-b", cluster.bootstrap, folder=folder)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_local_files_are_compared_by_contents_and_packages_by_version(tmp_path: Path) -> None:
    one = code(make_shop(tmp_path / "one"), NAME)
    assert list(one) == ["Python", "pricing", "shop/__init__.py", "shop/rules.py", "shop/store.py"]
    assert one["pricing"] == "1.0"
    assert one == code(make_shop(tmp_path / "two"), NAME)
    other = code(make_shop(tmp_path / "three", 2, "1.1"), NAME)
    assert {name for name in one if one[name] != other[name]} == {"pricing", "shop/rules.py"}


@pytest.mark.skipif(sys.version_info < (3, 15), reason="is for Python 3.15 and later")
@pytest.mark.parametrize(
    "statement",
    [
        "lazy import pricing",
        "lazy from pricing import PRICE",
        "__lazy_modules__ = ['pricing']\nimport pricing",
    ],
)
def test_lazy_imports_are_compared_unless_release_2_1_has_stored_the_code(
    tmp_path: Path, statement: str
) -> None:
    make_shop(tmp_path)
    files = {
        "shop/__init__.py": b"",
        "shop/store.py": b"lazy import absent\nlazy from . import rules\nclass Shop: ...",
        "shop/rules.py": b"from shop.store import Shop\n" + statement.encode(),
    }
    for name, text in files.items():
        (tmp_path / name).write_bytes(text)

    def load(sources: dict[str, bytes] | None) -> tuple[dict[str, str], dict[str, bytes]]:
        program = (
            "from concoord._host.code.classes import Classes\n"
            f"print(Classes().load([{NAME!r}], {sources})[1][1:])"
        )
        return eval(subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path))

    new, stored = load(None)
    assert new["pricing"] == "1.0"
    assert new == load(stored)[0] == code(tmp_path, NAME)
    assert load(files)[0].keys() == {"Python", *files}


def test_imports_of_methods_are_compared_unless_release_2_4_has_stored_the_code(
    tmp_path: Path,
) -> None:
    for name in "pricing", "needed", "server":
        install(tmp_path, name, "1.0", "")
    install(tmp_path, "broken", "1.0", "import needed\nraise RuntimeError")
    source = (
        b"def main(): import server\n"
        b"def price(): import pricing\n"
        b"class Till:\n"
        b"    def total(self): return price()\n"
        b"    def other(self): import absent, broken, json\n"
    )
    (tmp_path / "till.py").write_bytes(source)

    def load(sources: dict[str, bytes] | None) -> tuple[dict[str, str], dict[str, bytes]]:
        program = (
            "from concoord._host.code.classes import Classes\n"
            f"print(Classes().load(['till.Till'], {sources})[1][1:])"
        )
        return eval(subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path))

    new, stored = load(None)
    assert new.keys() == {"Python", "till.py", "pricing", "needed", "concoord/method_imports.py"}
    assert load({file: it for file, it in stored.items() if not is_note(file)})[0] == new
    assert load({"till.py": source})[0].keys() == {"Python", "till.py"}
    (tmp_path / "sitecustomize.py").write_text("import pricing\n")
    assert code(tmp_path, "till.Till") == new


def test_zipped_modules_and_bytecode_are_compared_by_contents(tmp_path: Path) -> None:
    source = make_shop(tmp_path / "source")
    with zipfile.ZipFile(tmp_path / "shop.zip", "w") as archive:
        for file in source.rglob("*"):
            archive.write(file, file.relative_to(source))
    plain = code(source, NAME)
    assert code(tmp_path / "shop.zip", NAME)["shop/rules.py"] == plain["shop/rules.py"]

    compileall.compile_file(source / "shop" / "rules.py", legacy=True, quiet=2)
    (source / "shop" / "rules.py").unlink()
    assert "shop/rules.pyc" in code(source, NAME)


def test_modules_that_tools_loaded_are_compared_if_the_class_imports_them(tmp_path: Path) -> None:
    """A replica with a debugger, for example, must not be refused."""
    folder = make_shop(tmp_path / "shop")
    plain = code(folder, NAME)
    (folder / "tool.py").write_text("")
    (folder / "sitecustomize.py").write_text("import pricing, tool\n")
    assert code(folder, NAME) == plain


@pytest.mark.long
def test_long_fingerprint_is_bounded_and_still_detects_differences(tmp_path: Path) -> None:
    names = [f"module_with_quite_a_long_name_{number:04}" for number in range(900)]
    for name in names:
        (tmp_path / f"{name}.py").write_text("A = 1\n")
    imports = "".join(f"import {name}\n" for name in names)
    (tmp_path / "many.py").write_text(imports + "class Many:\n    pass\n")
    one = code(tmp_path, "many.Many")
    assert len(one) < len(names)
    (tmp_path / f"{names[-1]}.py").write_text("A = 2\n")
    other = code(tmp_path, "many.Many")
    assert [name for name in one if one[name] != other[name]] == ["other files and packages"]


@pytest.mark.parametrize(
    ("options", "version"), [([], "1.1"), ([], "1.0.1"), (["--packages", "patch"], "1.1")]
)
def test_replica_with_another_package_version_does_not_join(
    cluster: Processes, tmp_path: Path, options: list[str], version: str
) -> None:
    cluster.start(NAME, 1, *options, folder=make_shop(tmp_path / "one"))
    other = make_shop(tmp_path / "two", price=version)
    done = cluster.run("replica", "-a", cluster.host, "-b", cluster.bootstrap, folder=other)
    assert done.returncode == 1
    assert f"pricing: 1.0 needed, {version} found" in done.stderr
    assert ("--packages patch" in done.stderr) == (version == "1.0.1")
    assert "joined" not in done.stderr
    assert len(cluster.status(0)["members"]) == 1


def test_new_worker_ignores_edited_files(cluster: Processes, tmp_path: Path) -> None:
    folder = make_shop(tmp_path / "shop")
    cluster.start(NAME, folder=folder)
    (folder / "shop" / "rules.py").write_text("LIMIT = 70\n")
    kill_worker(cluster)
    with concoord.connect(cluster.bootstrap) as shop:
        assert shop.limit() == 2


@pytest.mark.long
def test_cluster_that_accepts_patch_releases_survives_an_update_in_place(
    cluster: Processes, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    folder = make_shop(tmp_path / "shop")
    data = ["--data-dir", str(tmp_path / "data")]
    cluster.start(NAME, 1, "--packages", "patch", *data, folder=folder)
    install(folder, "pricing", "1.0.1", "PRICE = 1\n")
    kill_worker(cluster)
    with concoord.connect(cluster.bootstrap) as shop:
        assert shop.limit() == 2

    # The rule belongs to the cluster, so neither a restart nor a new replica needs the option.
    cluster.kill(0)
    cluster.addresses.clear()
    cluster.start(NAME, 1, *data, folder=folder)
    cluster.start(NAME, folder=make_shop(tmp_path / "other", price="1.0.2"))
    assert "differs" not in capfd.readouterr().err

    assert not upgrade(cluster, folder, NAME)["upgraded"]
    (folder / "shop" / "rules.py").write_text("LIMIT = 70\n")
    assert upgrade(cluster, folder, NAME)["changed"] == ["shop/rules.py"]
    with concoord.connect(cluster.bootstrap) as shop:
        assert (shop.limit(), shop.migrations()) == (71, 1)

    install(folder, "pricing", "1.1", "PRICE = 1\n")
    done = cluster.run("upgrade", NAME, "-b", cluster.bootstrap, folder=folder)
    assert (done.returncode, "from 1.0.1 to 1.1" in done.stderr) == (8, True)
    assert "--packages" not in done.stderr


@pytest.mark.long
def test_upgrade_changes_the_rule_in_both_directions(
    cluster: Processes, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    old, new = make_shop(tmp_path / "old"), make_shop(tmp_path / "new", price="1.0.1")
    cluster.start(NAME, 1, folder=old)
    cluster.start(NAME, 1, "--packages", "patch", folder=old)
    assert "--packages patch has no effect" in capfd.readouterr().err
    done = cluster.run("upgrade", NAME, "-b", cluster.bootstrap, folder=new)
    assert (done.returncode, "--packages patch" in done.stderr) == (8, True)

    assert upgrade(cluster, tmp_path, "--packages", "patch")["upgraded"]
    listed = cluster.run("classes", "-b", cluster.bootstrap, folder=tmp_path).stdout
    assert listed.endswith("Rule for packages: patch\n")
    assert not upgrade(cluster, new, NAME, "--packages", "patch")["upgraded"]
    cluster.start(NAME, folder=new)

    done = cluster.run("upgrade", NAME, "--packages", "exact", "-b", cluster.bootstrap, folder=new)
    assert (done.returncode, "1.0.1 needed, 1.0 found" in done.stderr) == (8, True)
    install(old, "pricing", "1.0.1", "PRICE = 1\n")
    assert upgrade(cluster, new, NAME, "--packages", "exact")["upgraded"]
    install(old, "pricing", "1.0.2", "PRICE = 1\n")
    done = cluster.run("replica", "-a", cluster.host, "-b", cluster.bootstrap, folder=old)
    assert "pricing: 1.0.1 needed, 1.0.2 found" in done.stderr


def test_cluster_without_python_classes_has_no_rule(cluster: Processes, tmp_path: Path) -> None:
    cluster.start("concoord.object.counter.Counter")
    done = cluster.run("upgrade", "--packages", "patch", "-b", cluster.bootstrap, folder=tmp_path)
    assert (done.returncode, "no Python class" in done.stderr) == (8, True)


@pytest.mark.parametrize("name", [NAME, None])
@pytest.mark.parametrize("is_saved", [True, False])
@pytest.mark.long
def test_restore_takes_the_rule_from_the_backup_or_from_its_option(
    cluster: Processes, tmp_path: Path, name: str | None, *, is_saved: bool
) -> None:
    folder, patch = make_shop(tmp_path / "shop"), ["--packages", "patch"]
    cluster.start(NAME, 1, *(patch if is_saved else []), folder=folder)
    cluster.run("snapshot", "save", "backup", "-b", cluster.bootstrap, folder=folder)
    install(folder, "pricing", "1.0.1", "PRICE = 1\n")
    with Processes() as restored:
        restored.restore(folder / "backup", name, folder, *([] if is_saved else patch))
        restored.start(NAME, folder=make_shop(tmp_path / "other", price="1.0.2"))
        with concoord.connect(restored.bootstrap) as shop:
            assert shop.migrations() == 0, "no file has changed"


def test_patch_release_with_other_results_is_reported_as_divergence(
    cluster: Processes, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.start(NAME, 2, "--packages", "patch", folder=make_shop(tmp_path / "old"))
    install(make_shop(tmp_path / "new"), "pricing", "1.0.1", "PRICE = 50\n")
    cluster.start(NAME, folder=tmp_path / "new")
    with concoord.connect(cluster.bootstrap) as shop:
        shop.limit()
        until(lambda: "diverged" in capfd.readouterr().err)


def source_files(worker: WorkerProcess) -> list[str]:
    return [it for it in worker.loaded[3] if not is_note(it)]


def test_sources_are_the_local_files_that_imports_can_reach(tmp_path: Path) -> None:
    make_shop(tmp_path)
    (tmp_path / "shop" / "rules.py").write_text("def later():\n    from . import lazy\n")
    for name in ["lazy", "unused"]:
        (tmp_path / "shop" / f"{name}.py").write_text("import json\n")
    with WorkerProcess(NAME, folder=tmp_path) as worker:
        names = ["__init__", "lazy", "rules", "store"]
        assert source_files(worker) == [f"shop/{name}.py" for name in names]


def test_too_large_sources_are_refused(tmp_path: Path) -> None:
    (make_shop(tmp_path) / "shop" / "rules.py").write_text("#" * 2**20)
    with WorkerProcess(NAME, folder=tmp_path) as worker:
        assert "install large modules, such as shop/rules.py" in worker.loaded[1]


def test_folder_with_the_name_of_a_module_is_not_collected(tmp_path: Path) -> None:
    """In a shared folder, another user could have created it."""
    (tmp_path / "main.py").write_text("from helper import f\nclass Main: pass\n")
    (tmp_path / "helper.py").write_text("f = 1\n")
    (tmp_path / "helper").mkdir()
    (tmp_path / "helper" / "f.py").write_text("")
    with WorkerProcess("main.Main", folder=tmp_path) as worker:
        assert source_files(worker) == ["helper.py", "main.py"]

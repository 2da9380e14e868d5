"""The fingerprint of the code that must match on all replicas."""

from __future__ import annotations

import compileall
import os
import signal
import zipfile
from pathlib import Path
from typing import TYPE_CHECKING

from frames import WorkerProcess

import concoord

if TYPE_CHECKING:
    from cluster import Cluster as Processes

SHOP = """
from shop import rules
import pricing

class Shop:
    def limit(self):
        return rules.LIMIT + pricing.PRICE
"""


def install(folder: Path, name: str, version: str, source: str) -> None:
    """Install a package with one module, as pip does."""
    (folder / f"{name}.py").write_text(source)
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


def test_local_files_are_compared_by_contents_and_packages_by_version(tmp_path: Path) -> None:
    one = code(make_shop(tmp_path / "one"), "shop.store.Shop")
    assert list(one) == ["Python", "pricing", "shop/__init__.py", "shop/rules.py", "shop/store.py"]
    assert one["pricing"] == "1.0"
    assert one == code(make_shop(tmp_path / "two"), "shop.store.Shop")
    other = code(make_shop(tmp_path / "three", 2, "1.1"), "shop.store.Shop")
    assert {name for name in one if one[name] != other[name]} == {"pricing", "shop/rules.py"}


def test_zipped_modules_and_bytecode_are_compared_by_contents(tmp_path: Path) -> None:
    source = make_shop(tmp_path / "source")
    with zipfile.ZipFile(tmp_path / "shop.zip", "w") as archive:
        for file in source.rglob("*"):
            archive.write(file, file.relative_to(source))
    plain = code(source, "shop.store.Shop")
    assert code(tmp_path / "shop.zip", "shop.store.Shop")["shop/rules.py"] == plain["shop/rules.py"]

    compileall.compile_file(source / "shop" / "rules.py", legacy=True, quiet=2)
    (source / "shop" / "rules.py").unlink()
    assert "shop/rules.pyc" in code(source, "shop.store.Shop")


def test_modules_that_tools_loaded_are_compared_if_the_class_imports_them(tmp_path: Path) -> None:
    """A replica with a debugger, for example, must not be refused."""
    folder = make_shop(tmp_path / "shop")
    plain = code(folder, "shop.store.Shop")
    (folder / "tool.py").write_text("")
    (folder / "sitecustomize.py").write_text("import pricing, tool\n")
    assert code(folder, "shop.store.Shop") == plain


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


def test_replica_with_another_package_version_does_not_join(
    cluster: Processes, tmp_path: Path
) -> None:
    cluster.start("shop.store.Shop", folder=make_shop(tmp_path / "one"))
    other = make_shop(tmp_path / "two", price="1.1")
    done = cluster.run("replica", "-a", cluster.host, "-b", cluster.bootstrap, folder=other)
    assert done.returncode == 1
    assert "pricing: 1.0 needed, 1.1 found" in done.stderr
    assert "joined" not in done.stderr
    assert len(cluster.status(0)["members"]) == 1


def test_new_worker_ignores_edited_files(cluster: Processes, tmp_path: Path) -> None:
    folder = make_shop(tmp_path / "shop")
    cluster.start("shop.store.Shop", folder=folder)
    (folder / "shop" / "rules.py").write_text("LIMIT = 70\n")
    replica = cluster.replicas[0].pid
    (worker,) = Path(f"/proc/{replica}/task/{replica}/children").read_text().split()
    os.kill(int(worker), signal.SIGKILL)
    with concoord.connect(cluster.bootstrap) as shop:
        assert shop.limit() == 2


def test_sources_are_the_local_files_that_imports_can_reach(tmp_path: Path) -> None:
    make_shop(tmp_path)
    (tmp_path / "shop" / "rules.py").write_text("def later():\n    from . import lazy\n")
    for name in ["lazy", "unused"]:
        (tmp_path / "shop" / f"{name}.py").write_text("import json\n")
    with WorkerProcess("shop.store.Shop", folder=tmp_path) as worker:
        names = ["__init__", "lazy", "rules", "store"]
        assert list(worker.loaded[3]) == [f"shop/{name}.py" for name in names]


def test_too_large_sources_are_refused(tmp_path: Path) -> None:
    (make_shop(tmp_path) / "shop" / "rules.py").write_text("#" * 2**20)
    with WorkerProcess("shop.store.Shop", folder=tmp_path) as worker:
        assert "install large modules, such as shop/rules.py" in worker.loaded[1]


def test_folder_with_the_name_of_a_module_is_not_collected(tmp_path: Path) -> None:
    """In a shared folder, another user could have created it."""
    (tmp_path / "main.py").write_text("from helper import f\nclass Main: pass\n")
    (tmp_path / "helper.py").write_text("f = 1\n")
    (tmp_path / "helper").mkdir()
    (tmp_path / "helper" / "f.py").write_text("")
    with WorkerProcess("main.Main", folder=tmp_path) as worker:
        assert list(worker.loaded[3]) == ["helper.py", "main.py"]

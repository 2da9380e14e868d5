"""A folder opens although its stored code no longer runs, and can be read without any code."""

from __future__ import annotations

import json
import os
import signal
import subprocess

import pytest
from support.bank import Bank
from support.folders import OPEN, SHOP, Project
from support.needs import require
from support.packages import Tea, follow_advice, kill_after_call
from support.paths import CONCOORD
from support.waiting import until

SHOW = OPEN + "print(cart.show())"

VALUES = """
import dataclasses, enum, typing
import attrs, concoord, pydantic

class Point(typing.NamedTuple):
    x: int
    y: int

@dataclasses.dataclass(frozen=True, slots=True)
class Size:
    width: int
    height: int

@attrs.define
class Weight:
    net: int
    gross: int

class Color(enum.Enum):
    RED = 1
    GREEN = 2

class Right(enum.Flag):
    READ = 1
    WRITE = 2
    DELETE = 4

@dataclasses.dataclass
class Note:
    text: str

class Price(pydantic.BaseModel):
    cents: int

class Cart:
    def __init__(self):
        self.notes = concoord.SortedDict()

    def fill(self):
        self.point = Point(x=1, y=2)
        self.sizes = {Size(width=3, height=4): Weight(net=5, gross=6)}
        self.color = Color.RED
        self.rights = Right.READ | Right.DELETE
        self.price = Price(cents=7)
        self.notes["a"] = Note("hello")

    @concoord.readonly
    def show(self):
        ((size, weight),) = self.sizes.items()
        numbers = self.point.x, self.point.y, size.width, size.height, weight.net, weight.gross
        has_rights = self.rights == Right.READ | Right.DELETE
        return numbers, self.color.name, has_rights, vars(self.price), vars(self.notes["a"])
"""

EDITS = {
    "    x: int\n    y: int": "    y: int\n    x: int",
    "    width: int\n    height: int": "    height: int\n    width: int",
    "    net: int\n    gross: int": "    gross: int\n    net: int",
    "RED = 1\n    GREEN = 2": "GREEN = 1\n    RED = 2",
    "READ = 1\n    WRITE = 2": "WRITE = 1\n    READ = 2",
    "    text: str": "    text: str\n    author: str = 'nobody'",
    "    cents: int": "    cents: int\n    currency: str = 'EUR'",
}


@pytest.fixture
def tea(project: Project, monkeypatch: pytest.MonkeyPatch) -> Tea:
    project.write("shop.py", "import tea" + SHOP)
    return Tea(project, monkeypatch)


def exported_items(output: str) -> list[object]:
    lines = [json.loads(line) for line in output.splitlines()]
    (cart,) = (it for it in lines if it.get("name") == "ada")
    return cart["state"]["items"]


def kept_copies(project: Project) -> list[str]:
    return sorted(it.name for it in project.data.glob("concoord-open/*-[0-9]"))


def test_update_of_a_package_converts_once_and_keeps_a_backup(project: Project, tea: Tea) -> None:
    project.output(OPEN + "cart.add(1)")
    tea.install("1.0.1")
    assert project.python("-c", OPEN + "cart.add(2)").stderr == ""

    tea.install("2.0.0")
    done = project.python("-c", OPEN + "print(cart.add(3), cart.show())")
    backup = project.data / "concoord-open/converted-1"
    assert done.stdout == "3 [1, 2, 3]\n"
    assert done.stderr == (
        f"concoord: converted the objects to tea 2.0.0. The data before that is in {backup}\n"
    )
    assert project.python("-c", SHOW).stderr == ""
    assert exported_items(project.command("export", "--backup", str(backup)).stdout) == [1, 2]


@pytest.mark.long
def test_conversion_does_not_run_the_stored_hook_again(project: Project, tea: Tea) -> None:
    project.output(OPEN + "cart.add(1)")
    hook = "\n    def __concoord_migrate__(self): self.items.append('migrated')\n"
    project.write("shop.py", "import tea" + SHOP + hook)
    assert project.output(SHOW) == "[1, 'migrated']"
    tea.install("2.0.0")
    assert project.output(SHOW) == "[1, 'migrated']"


@pytest.mark.long
def test_class_of_another_branch_is_kept_although_its_package_is_gone(project, tea) -> None:
    with_coupons = "import tea" + SHOP + "class Coupon:\n    def use(self): self.is_used = True\n"
    project.write("shop.py", with_coupons)
    project.output(OPEN + "cart.add(1); db.get(shop.Coupon, 'a').use()")
    tea.uninstall()
    project.write("shop.py", SHOP)
    assert project.output(SHOW) == "[1]"

    tea.install("2.0.0")
    project.write("shop.py", with_coupons)
    assert project.output(OPEN + "print(db.get(shop.Coupon, 'a').is_used)") == "True"


@pytest.mark.long
def test_failed_restores_displace_no_backup(project: Project, tea: Tea) -> None:
    project.output(OPEN + "cart.add(1)")
    assert project.command("restore", "./data", "-b", "./data", "--replace").returncode == 0
    first = project.data / "concoord-open/before-restore-1"
    tea.uninstall()
    for _ in range(3):
        assert project.command("restore", str(first), "-b", "./data", "--replace").returncode == 1
    tea.install("1.0.0")
    assert project.command("restore", str(first), "-b", "./data", "--replace").returncode == 0
    assert kept_copies(project) == ["before-restore-1", "before-restore-2"]


@pytest.mark.long
def test_conversions_displace_no_backup_from_before_a_migration(project: Project, tea: Tea) -> None:
    tea.install("2.0.0", "leaf = 1")
    project.write("shop.py", "from tea import leaf" + SHOP)
    project.output(OPEN + "cart.add(1)")
    # The next release of tea breaks the stored files, so the conversion itself runs the migration.
    migration = "\n    @concoord.migration(1)\n    def double(self): self.items *= 2\n"
    project.write("shop.py", "import tea" + SHOP + migration)
    for version in range(3, 8):
        tea.install(f"{version}.0.0")
        assert project.output(SHOW) == "[1, 1]"
    assert kept_copies(project) == ["converted-2", "converted-3", "converted-4", "migration-1"]


@pytest.mark.long
def test_edited_module_beside_the_project_is_converted(project: Project, monkeypatch) -> None:
    common = project.folder.with_name(f"{project.folder.name}-common")
    common.mkdir()
    monkeypatch.setenv("PYTHONPATH", str(common))
    (common / "money.py").write_text("CENTS = 100\n")
    project.write("shop.py", "import money" + SHOP.replace("(item)", "(item * money.CENTS)"))
    project.output(OPEN + "cart.add(1)")
    (common / "money.py").write_text("CENTS = 1000\n")
    assert project.output(OPEN + "cart.add(2); print(cart.show())") == "[100, 2000]"


@pytest.mark.long
def test_folder_opens_after_a_file_that_its_module_reads_was_renamed(project: Project) -> None:
    for name in "rates.txt", "prices.txt":
        project.write(name, "7")
        read = f"import pathlib\nRATE = pathlib.Path({str(project.folder / name)!r}).read_text()"
        project.write("shop.py", read + SHOP)
        project.output(OPEN + "cart.add(1)")
        (project.folder / name).unlink()
    project.write("shop.py", SHOP)
    assert project.output(SHOW) == "[1, 1]"


@pytest.mark.long
def test_changed_module_without_an_outline_needs_the_last_resort(project: Project, tea) -> None:
    lazy = SHOP.replace(
        "self.items.append(item)", "import units; self.items.append(units.of(item))"
    )
    project.write("units.py", "def of(item): return item")
    project.write("shop.py", "import tea" + lazy)
    project.output(OPEN + "cart.add(1)")
    tea.uninstall()
    project.write("units.py", "def of(item): return -item")
    project.write("shop.py", lazy)
    error = project.error(SHOW)
    assert "--by-position" in error
    follow_advice(project, error)
    assert project.output(OPEN + "cart.add(2); print(cart.show())") == "[1, -2]"


@pytest.mark.long
def test_values_keep_their_names_although_the_old_code_no_longer_imports(project, tea) -> None:
    project.write("shop.py", "import tea" + VALUES)
    project.output(OPEN + "cart.fill()")
    tea.uninstall()
    edited = VALUES
    for old, new in EDITS.items():
        assert old in edited
        edited = edited.replace(old, new)
    project.write("shop.py", edited)

    price = {"cents": 7, "currency": "EUR"}
    note = {"text": "hello", "author": "nobody"}
    assert project.output(SHOW) == str(((1, 2, 3, 4, 5, 6), "RED", True, price, note))


@pytest.mark.long
def test_changed_class_of_a_package_is_read_by_its_old_fields(project, tea) -> None:
    pair = "import collections\nPair = collections.namedtuple('Pair', '{}')"
    tea.install("1.0.0", pair.format("left right"))
    project.write("shop.py", "import tea" + SHOP.replace("append(item)", "append(tea.Pair(*item))"))
    project.output(OPEN + "cart.add([1, 2])")
    tea.install("2.0.0", pair.format("right left"))
    assert project.output(SHOW) == "[Pair(right=2, left=1)]"


@pytest.mark.long
def test_objects_that_do_not_fit_leave_the_folder_unchanged(project: Project, tea: Tea) -> None:
    project.output(OPEN + "cart.add(1)")
    tea.uninstall()
    with_owner = SHOP.replace("self.items = []", "self.items = []; self.owner = len(self.items)")
    project.write("shop.py", with_owner)
    error = project.error(SHOW)
    assert "lack the attribute 'owner'" in error
    assert "The folder is unchanged. Correct the files" in error
    assert not list(project.data.glob("*/converted-*"))

    migration = "\n    @concoord.migration(1)\n    def own(self): self.owner = 'ada'\n"
    project.write("shop.py", with_owner + migration)
    assert project.output(OPEN + "print(cart.show(), db.get(shop.Cart, 'ada').owner)") == "[1] ada"


@pytest.mark.long
@pytest.mark.parametrize("classes", ["", ", shop, upgrade='never'"])
def test_open_that_installs_no_code_gets_no_files_by_a_conversion(project, tea, classes) -> None:
    project.output(OPEN + "cart.add(1)")
    tea.uninstall()
    project.write("shop.py", SHOP)
    error = project.error(f"import concoord, shop; concoord.open('./data'{classes})")
    assert "No module named 'tea'" in error
    assert "open the folder with your classes" in error


@pytest.mark.long
def test_calls_after_a_kill_are_repeated_only_on_request(project: Project, tea: Tea) -> None:
    project.output(OPEN + "cart.add(1)")
    count = int(kill_after_call(project, OPEN, "cart.add(1)"))
    tea.install("2.0.0")
    error = project.error(SHOW)
    assert "tea: 1.0.0 needed, 2.0.0 found" in error
    assert "--data-dir" not in error

    failed = project.command("export", "-b", "./data")
    assert failed.returncode == 10
    assert "--last-checkpoint" in failed.stderr
    partial = project.command("export", "-b", "./data", "--last-checkpoint")
    assert partial.returncode == 0, partial.stderr
    assert "lacks the calls that followed it" in partial.stderr
    assert exported_items(partial.stdout) == [1] * (count - 1)

    assert "concoord-open/repeated-1" in follow_advice(project, error)
    assert project.output(SHOW) == str([1] * count)
    tea.install("1.0.0")
    of_copy = SHOW.replace("./data", "./data/concoord-open/repeated-1")
    assert project.output(of_copy) == str([1] * count)


@pytest.mark.long
def test_sigterm_to_all_processes_leaves_the_folder_at_rest(project: Project, tea: Tea) -> None:
    with project.running(OPEN) as program:
        assert program.ask("cart.add(1)") == "1"
        # The replica gets its signal first, and a second one when the program has ended.
        for process in sorted(project.processes(), reverse=True):
            os.kill(process, signal.SIGTERM)
        until(lambda: not project.processes())
    tea.install("2.0.0")
    assert project.output(SHOW) == "[1]"


@pytest.mark.long
def test_calls_of_a_folder_without_any_checkpoint_are_repeated(project: Project, tea: Tea) -> None:
    count = int(kill_after_call(project, OPEN, "cart.add(1)"))
    tea.install("2.0.0")
    follow_advice(project, project.error(SHOW))
    assert project.output(SHOW) == str([1] * count)


@pytest.mark.long
def test_export_after_a_kill_repeats_the_calls(project: Project) -> None:
    count = int(kill_after_call(project, OPEN, "cart.add(1)"))
    done = project.command("export", "-b", "./data")
    assert done.stderr == ""
    assert exported_items(done.stdout) == [1] * count


@pytest.mark.long
def test_closed_read_only_folder_is_read_without_its_code(project: Project, tea: Tea) -> None:
    require("root")
    project.output(OPEN + "cart.add(1)")
    tea.uninstall()
    (project.folder / "shop.py").unlink()

    def on_read_only_folder(*words: str) -> str:
        script = 'mount --bind -o ro data data && ! touch data/probe 2>/dev/null && exec "$@"'
        command = ["unshare", "--mount", "sh", "-c", script, "-", *CONCOORD, *words, "-b", "./data"]
        return subprocess.check_output(command, cwd=project.folder, text=True)

    assert exported_items(on_read_only_folder("export")) == [1]
    on_read_only_folder("snapshot", "save", "saved")
    assert exported_items(project.command("export", "--backup", "saved").stdout) == [1]


@pytest.mark.long
def test_backup_whose_code_does_not_run_is_converted(project: Project, tea: Tea) -> None:
    project.output(OPEN + "cart.add(1)")
    assert project.command("snapshot", "save", "saved", "-b", "./data").returncode == 0
    tea.uninstall()
    refused = project.command("restore", "saved", "-b", "./new")
    assert "No module named 'tea'" in refused.stderr
    assert not (project.folder / "new").exists()

    project.write("shop.py", SHOP)
    restored = project.command("restore", "saved", "-b", "./new")
    assert "converted the objects of the backup to the present shop.py" in restored.stderr
    assert project.output(SHOW.replace("./data", "./new")) == "[1]"


@pytest.mark.long
def test_point_of_an_archive_is_converted(project: Project, tea: Tea, tmp_path_factory) -> None:
    with Bank(tmp_path_factory.mktemp("hosts") / "bank") as bank:
        bank.environment["PYTHONPATH"] = os.environ["PYTHONPATH"]
        bank.edit("import concoord\n", "import concoord, tea\n")
        bank.open()
        bank["ada"].book(5)
        at = bank.archived()
        bank["ada"].book(7)
        bank.archived()
    tea.install("2.0.0")
    restored = project.command("restore", bank.url, "--at", at, "-b", "./data", "--trust")
    assert "converted the objects of the backup to tea 2.0.0" in restored.stderr
    lines = map(json.loads, project.command("export", "-b", "./data").stdout.splitlines())
    (account,) = (it for it in lines if it.get("name") == "ada" and "state" in it)
    assert account["state"]["balance"] == 105

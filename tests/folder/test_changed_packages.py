"""A folder keeps the values of a package's classes after any change of that package."""

from __future__ import annotations

import json

import pytest
from support.folders import OPEN, Project
from support.packages import (
    CHANGED_TYPES,
    FILLED,
    TEA_SHOP,
    TYPES,
    Tea,
    follow_advice,
    kill_after_call,
)

FILL = OPEN + "cart.fill()"
SHOW = OPEN + "print(cart.show())"


@pytest.fixture
def tea(project: Project, monkeypatch: pytest.MonkeyPatch) -> Tea:
    project.write("shop.py", TEA_SHOP)
    tea = Tea(project, monkeypatch)
    tea.install_values("1.0.0", TYPES)
    return tea


@pytest.mark.long
@pytest.mark.parametrize("version", ["1.0.1", "1.1.0"])
def test_values_keep_their_names_up_and_down(project: Project, tea: Tea, version: str) -> None:
    project.output(FILL)
    for number, (release, types) in enumerate([(version, CHANGED_TYPES), ("1.0.0", TYPES)], 1):
        tea.install_values(release, types)
        done = project.python("-c", SHOW)
        assert done.stdout == f"{FILLED}\n", done.stderr
        assert f"converted the objects to tea {release}. " in done.stderr
        assert (project.data / f"concoord-open/converted-{number}").exists()


@pytest.mark.long
@pytest.mark.parametrize("module", ["tea", "money"], ids=["directly", "through_own_module"])
def test_package_that_only_a_method_imports_is_converted(
    project: Project, tea: Tea, module: str
) -> None:
    shop = TEA_SHOP.replace("concoord, tea", "concoord")
    shop = shop.replace("def fill(self):", f"def fill(self):\n        import {module} as tea")
    project.write("shop.py", shop + "\n    def unused(self): import not_installed\n")
    project.write("money.py", "from tea import Point, Price, Status")
    project.output(FILL)
    tea.install_values("1.0.1", CHANGED_TYPES)
    done = project.python("-c", SHOW)
    assert done.stdout == f"{FILLED}\n", done.stderr
    assert "converted the objects to tea 1.0.1. " in done.stderr
    done = project.python("-c", SHOW)
    assert (done.stdout, done.stderr) == (f"{FILLED}\n", "")


def test_patch_release_is_converted_only_for_a_changed_class(project: Project, tea: Tea) -> None:
    project.output(FILL)
    tea.install_values("1.0.1", TYPES + "class Helper: ...")
    done = project.python("-c", SHOW)
    assert (done.stdout, done.stderr) == (f"{FILLED}\n", "")
    # No outline would tell the members of this class after the next update.
    tea.install_values("1.0.2", TYPES + "Kind = enum.Enum('Kind', 'A B')")
    assert "converted the objects to tea 1.0.2" in project.python("-c", SHOW).stderr


@pytest.mark.long
def test_reinstalled_version_is_converted_only_for_a_changed_class(
    project: Project, tea: Tea
) -> None:
    project.output(FILL)
    for types, is_changed in (
        (TYPES + "class Helper: ...", False),
        (CHANGED_TYPES, True),
        (CHANGED_TYPES, False),
        (TYPES, True),
    ):
        tea.install_values("1.0.0", types)
        done = project.python("-c", SHOW)
        assert done.stdout == f"{FILLED}\n", done.stderr
        if is_changed:
            assert "converted the objects to tea 1.0.0+changed." in done.stderr
        else:
            assert not done.stderr
    project.write("shop.py", TEA_SHOP + "\n    def new(self): return self.status.name\n")
    assert project.output(OPEN + "print(cart.new())") == "PAID"


@pytest.mark.long
def test_killed_folder_repeats_no_call_with_a_reinstalled_class(project: Project, tea: Tea) -> None:
    kill_after_call(project, OPEN, "cart.fill()")
    tea.install_values("1.0.0", CHANGED_TYPES)
    assert "tea: 1.0.0 needed, 1.0.0+changed." in project.error(SHOW)
    tea.install_values("1.0.0", TYPES)
    assert project.output(SHOW) == FILLED


@pytest.mark.long
def test_moved_classes_are_followed_up_and_down(project: Project, tea: Tea) -> None:
    tea.install("1.0.0", TYPES)
    project.output(FILL)
    tea.install_values("2.0.0", CHANGED_TYPES, "models")
    assert project.output(FILL + "; print(cart.show())") == FILLED
    tea.install_values("2.0.1", CHANGED_TYPES, "values")
    assert project.output(SHOW) == FILLED
    tea.install("1.0.0", TYPES)
    assert project.output(SHOW) == FILLED


@pytest.mark.long
@pytest.mark.parametrize(
    "head",
    [
        "import dataclasses\n@dataclasses.dataclass\nclass Price:",
        "import attrs\n@attrs.define\nclass Price:",
        "import pydantic\nclass Price(pydantic.BaseModel):",
    ],
    ids=["dataclass", "attrs", "pydantic"],
)
def test_earlier_release_drops_only_defaults(project: Project, tea: Tea, head: str) -> None:
    first = f"{TYPES}{head}\n    net: int\n    tax: int\n"
    second = f"{first}    fee: int = 0\n"
    project.write("shop.py", TEA_SHOP + "\n    def charge(self): self.price.fee = 5\n")
    tea.install_values("2.0.0", second)
    project.output(FILL)
    tea.install_values("1.0.0", first)
    assert project.output(SHOW) == FILLED

    tea.install_values("2.0.0", second)
    project.output(OPEN + "cart.charge()")
    tea.install_values("1.0.0", first)
    error = project.error(SHOW)
    assert "have the field 'fee'" in error
    assert "converted-2" in error
    assert "gives up all writes since then" in error
    follow_advice(project, error[error.index("If you have taken back") :])
    assert project.output(SHOW) == FILLED


@pytest.mark.long
def test_class_without_an_outline_is_refused_with_a_way_out(project: Project, tea: Tea) -> None:
    lazy = TEA_SHOP.replace("def fill(self):", "def fill(self):\n        __import__('tea.late')")
    lazy = lazy.replace("tea.Status", "tea.late.Status")
    project.write("shop.py", lazy)

    def install(version: str, late: str) -> None:
        tea.install(version, TYPES, late=late)

    install("1.0.0", TYPES)
    project.output(FILL)
    install("2.0.0", CHANGED_TYPES)
    error = project.error(SHOW)
    assert "tea.late.Status, whose fields or members in tea 1.0.0 are unknown" in error
    assert "add `import tea.late`" in error

    install("1.0.0", TYPES)
    project.write("shop.py", "import tea.late" + lazy)
    project.output(SHOW)
    install("2.0.0", CHANGED_TYPES)
    assert project.output(SHOW) == FILLED


@pytest.mark.long
def test_killed_folder_repeats_no_call_with_a_changed_class(project: Project, tea: Tea) -> None:
    project.output(FILL)
    other = "db.get(shop.Cart, 'bob').fill()"
    kill_after_call(project, OPEN, other)
    tea.install_values("1.0.1", CHANGED_TYPES)
    error = project.error(SHOW)
    assert "tea: 1.0.0 needed, 1.0.1 found, and the class tea._types." in error
    follow_advice(project, error)
    assert (
        project.output(SHOW + "; print(db.get(shop.Cart, 'bob').show())") == f"{FILLED}\n{FILLED}"
    )


@pytest.mark.long
def test_open_folder_installs_no_files_with_a_changed_class(project: Project, tea: Tea) -> None:
    with project.running(FILL) as first:
        assert first.ask("cart.show()") == FILLED
        tea.install_values("1.0.1", CHANGED_TYPES)
        assert project.output(SHOW) == FILLED
        project.write("shop.py", TEA_SHOP + "\n    def new(self): ...\n")
        assert "Close the folder in all programs" in project.error(SHOW)
        assert first.ask("cart.show(), db.close()") == f"('{FILLED}', None)"
    assert project.output(SHOW) == FILLED


@pytest.mark.long
def test_backup_is_converted_to_a_patch_release(project: Project, tea: Tea) -> None:
    project.output(FILL)
    assert project.command("snapshot", "save", "saved", "-b", "./data").returncode == 0
    tea.install_values("1.0.1", CHANGED_TYPES)
    restored = project.command("restore", "saved", "-b", "./new")
    assert "converted the objects of the backup to tea 1.0.1" in restored.stderr
    assert project.output(SHOW.replace("./data", "./new")) == FILLED


@pytest.mark.long
def test_absent_class_returns_after_its_package_has_changed(project: Project, tea: Tea) -> None:
    till = "class Till:\n    def use(self): ...\n"
    project.write("shop.py", TEA_SHOP + till)
    project.output(FILL)
    project.write("shop.py", "import tea\n" + till)
    for version, types in ("1.0.0", TYPES), ("2.0.0", CHANGED_TYPES):
        tea.install_values(version, types)
        project.output("import concoord, shop; concoord.open('./data', shop)")
    project.write("shop.py", TEA_SHOP + till)
    assert project.output(SHOW) == FILLED


@pytest.mark.long
def test_absent_class_is_read_by_the_code_that_wrote_it(project: Project) -> None:
    price = "import dataclasses\n@dataclasses.dataclass(frozen=True, slots=True)\nclass Price:\n"
    till = "class Till:\n    def fill(self): self.price = Price(net=100, tax=19)\n"
    loan = till.replace("Till", "Loan")
    program = "import concoord, shop; db = concoord.open('./data', shop)\n"
    project.write("shop.py", f"{price}    net: int\n    tax: int\n{till}{loan}")
    project.output(program + "db.get(shop.Loan, 'a').fill(); db.get(shop.Till, 'a').fill()")
    project.write("shop.py", f"{price}    tax: int\n    net: int\n{till}")
    project.output(program)

    query = "SELECT price.net FROM Loan UNION ALL SELECT price.net FROM Till"
    rows = json.loads(project.command("sql", query, "--json", "-b", "./data").stdout)
    assert rows == [{"net": 100}] * 2
    lines = map(json.loads, project.command("export", "-b", "./data").stdout.splitlines())
    assert [it["state"]["price"]["net"] for it in lines if it.get("name") == "a"] == [100] * 2

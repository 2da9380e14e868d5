"""Runs the examples of the pages on folders, upgrades, tests, the web service and values."""

from __future__ import annotations

import contextlib
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.dev import Api, Dev
from support.needs import require
from support.packages import Tea, kill_after_call
from support.pages import assert_comments_show, blocks, run_program
from support.paths import ROOT
from support.servers import accepts, reserved_port
from support.waiting import until

from concoord.testing import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

    from support.folders import Project

pytestmark = [pytest.mark.pages, pytest.mark.cluster, pytest.mark.usefixtures("empty_folder")]

FOLDER = "docs/guide/folder.md"
SERVICE = "docs/guide/service.md"
TEST = "docs/guide/test.md"
UPGRADE = "docs/guide/upgrade.md"
VALUES = "docs/reference/values.md"

BLOG = """
import concoord
from pydantic import BaseModel, field_validator

class Checked(BaseModel):
    tags: str

    @field_validator("tags")
    @classmethod
    def split(cls, text):
        return text.split(",")

class Post(Checked, revalidate_instances="never"):
    pass

@concoord.atomic
class Blog:
    def add(self, post):
        return post.tags
"""

POSTING = """
import concoord, pydantic
from blog import Blog, Checked, Post

blog = concoord.open("./data", Blog).get(Blog)
print(blog.add(Post(tags="tea,jam")))
try:
    blog.add(Checked(tags="tea,jam"))
except pydantic.ValidationError:
    print("refused")
"""

REOPENING = """
import concoord, struct
from readings import Readings

with concoord.open("./data", Readings) as db:
    db.get(Readings).add(struct.pack("<d", 21.5))
with concoord.open("./data", Readings) as db:
    print(db.get(Readings).values)
"""


def commands(page: str, words: str) -> list[str]:
    """Return the commands of the only block with these words, without prompts and comments."""
    (block,) = (it for it in blocks(page, "console") if words in it)
    return re.findall(r"(?m)^\$ (.*?)(?: +# .*)?$", block)


def command_in_text(page: str, words: str) -> str:
    """Return the only command in the running text that ends with these words."""
    (command,) = re.findall(rf"`(concoord [^`]*{words})`", (ROOT / page).read_text())
    return command


def shell(command: str) -> str:
    """Run a command, which must succeed. Return all that it has printed."""
    done = subprocess.run(
        ["bash", "-ec", command],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


@contextlib.contextmanager
def running(command: str) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(shlex.split(command), stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


@pytest.mark.long
def test_folder_is_shown_saved_and_restored() -> None:
    cart, add_tea = blocks(FOLDER, "python")
    Path("shop.py").write_text(cart)
    assert run_program(add_tea) == "1\n"
    objects, console = commands(FOLDER, "concoord console")
    assert "shop.Cart" in shell(objects)
    with running(f"{console} --port=0") as process:
        link = re.search(r"(http://\S+)/#token=(\S+)", process.stdout.readline())
        assert "ada" in str(Api(*link.groups()).ask("GET", "objects"))

    shell(*commands(FOLDER, "snapshot save"))
    assert [run_program(add_tea) for _ in range(2)] == ["2\n", "3\n"]
    (restore,) = commands(FOLDER, "restore monday")
    replaced = re.search(r"\S+/before-restore-1", shell(restore))[0]
    assert run_program(add_tea) == "2\n"
    shell(restore.replace("monday.backup", replaced))
    assert run_program(add_tea) == "4\n"
    assert '"tea"' in shell(command_in_text(FOLDER, "export -b ./data"))


def test_folder_of_a_killed_replica_repeats_its_calls_after_an_update(
    project: Project, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    cart, add_tea = blocks(FOLDER, "python")
    package = Tea(project, monkeypatch)
    project.write("shop.py", f"import tea\n{cart}")
    monkeypatch.chdir(tmp_path.parent)  # The kill ends all processes in the project's folder.
    opening, _, call = add_tea.partition("print")
    count = int(kill_after_call(project, opening, call.partition("  #")[0]))
    package.install("2.0.0")
    (command,) = commands(FOLDER, "--repeat-calls")
    assert "concoord upgrade --repeat-calls -b" in project.error(add_tea)
    shell(f"cd {project.folder}; {command}")
    assert project.output(add_tea) == str(count + 1)


@pytest.mark.long
def test_class_of_a_folder_is_corrected_migrated_renamed_and_removed() -> None:
    first, program, migrating, _ = blocks(UPGRADE, "python")
    for source, total in (first, 2), (first.replace("+= 2", "+= 1"), 3):
        Path("hits.py").write_text(source)
        assert run_program(program) == f"{total}\n"
    shell(*commands(UPGRADE, "upgrade hits.Hits"))
    Path("hits.py").write_text(migrating)
    assert run_program(program) == "4\n"

    Path("hits.py").unlink()
    Path("stats.py").write_text(migrating.replace("Hits", "Visits"))
    shell(*commands(UPGRADE, "--rename"))
    assert shell("""concoord call --class hits.Hits add '["home"]' -b ./data""") == "5\n"
    shell(*commands(UPGRADE, "--delete-objects"))
    assert "Visits" not in shell("concoord objects -b ./data")


@pytest.mark.long
def test_class_of_a_cluster_is_migrated_and_further_classes_are_added() -> None:
    first, program, migrating, _ = blocks(UPGRADE, "python")
    Path("hits.py").write_text(first)
    with Cluster(1, "hits.Hits") as cluster:
        program = program.replace("./data", cluster.address)
        assert run_program(program) == "2\n"
        Path("hits.py").write_text(migrating)
        (upgrade,) = commands(UPGRADE, "upgrade hits.Hits")
        shell(f"{upgrade.replace('./data', cluster.address)} --backups ./backups")
        assert run_program(program) == "3\n"
        assert any(Path("backups").iterdir())
        for words in "Jobs Schedule", "--packages patch":
            shell(f"{command_in_text(UPGRADE, words)} -b {cluster.address}")
        shell(f"concoord objects list Schedule -b {cluster.address}")


@pytest.mark.long
def test_migration_reads_the_removed_field_of_a_data_class() -> None:
    cart = blocks(UPGRADE, "python")[-1]
    opening = 'import concoord, shop; cart = concoord.open("./data", shop).get(shop.Cart)'
    old_cart = cart.partition("    @concoord.migration")[0].replace("cents:", "price:")
    Path("shop.py").write_text(old_cart + "    def add(self, item): self.items.append(item)\n")
    run_program(opening, 'cart.add(shop.Item("tea", 4))')
    Path("shop.py").write_text(cart)
    assert run_program(opening, "print(cart.items[0].cents)") == "400\n"


@pytest.mark.long
def test_tests_and_typed_program_of_the_guide_to_testing_pass() -> None:
    bank, local, failures, typed = blocks(TEST, "python")
    Path("bank.py").write_text(bank)
    Path("test_bank.py").write_text(local)
    Path("test_failures.py").write_text(failures)
    subprocess.run([sys.executable, "-m", "pytest"], check=True)
    assert_comments_show([typed], run_program(typed))


def save_service() -> None:
    shop, tasks, *web, tests = blocks(SERVICE, "python")
    Path("shop.py").write_text(shop)
    Path("tasks.py").write_text(tasks)
    Path("web.py").write_text("\n".join(web))
    Path("test_shop.py").write_text(tests)


@pytest.mark.long
@pytest.mark.heavy
def test_tests_of_the_service_pass() -> None:
    save_service()
    subprocess.run([sys.executable, "-m", "pytest"], check=True)


@pytest.mark.long
def test_service_sells_tea_and_its_worker_records_the_payment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("curl")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))  # no other cluster uses the key
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    save_service()
    dev, worker, server = commands(SERVICE, "uvicorn")
    with Dev(tmp_path, *dev.split()[2:]) as cluster, reserved_port() as port:
        monkeypatch.setenv("CLUSTER", cluster.bootstrap)
        address = f"127.0.0.1:{port}"
        purchase = [it.replace("localhost:8000", address) for it in commands(SERVICE, "curl")]
        with running(worker), running(f"{server} --port {port} --no-access-log"):
            until(lambda: accepts(port))
            assert '"cents":900' in shell("\n".join(purchase))
            until(lambda: '"status":"paid"' in shell(purchase[-1]))


@pytest.mark.long
def test_replica_refuses_the_invalid_model_of_the_page() -> None:
    members, program, _ = blocks(VALUES, "python")
    Path("members.py").write_text(members)
    assert_comments_show([program], run_program(program))


@pytest.mark.long
def test_validator_may_change_a_type_only_if_its_model_turns_the_check_off() -> None:
    Path("blog.py").write_text(BLOG)
    assert run_program(POSTING) == "['tea', 'jam']\nrefused\n"


@pytest.mark.long
def test_object_with_a_value_that_cannot_be_pickled_is_kept_by_its_hooks() -> None:
    Path("readings.py").write_text(blocks(VALUES, "python")[-1])
    assert run_program(REOPENING) == "[21.5]\n"


@pytest.mark.long
def test_check_prints_what_its_page_shows() -> None:
    page = "docs/reference/check.md"
    Path("shop.py").write_text(*blocks(page, "python"))
    command, _, shown = blocks(page, "console")[0].partition("\n")
    ended = subprocess.run(command.split()[1:], check=False, stdout=subprocess.PIPE, text=True)
    assert (ended.returncode, ended.stdout) == (14, shown)

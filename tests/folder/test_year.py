"""A seeded year in the life of a project with a folder.

Each week, the developer does something: writes data, edits the class, adds a migration, switches
the branch, updates a package, copies or moves the folder, drops a stray file into it, or kills
everything. A model knows all answered writes. After each week, `open` must give the model's state.
If `open` raises, the test runs the command that the error names. After a restore, the folder must
have the state from before the migration that the present branch lacks.

`YEAR_SEED=7 pytest -s tests/folder/test_year.py -m long` repeats one year, and prints its weeks.
The seed fixes the events, but not the exact moments of the kills.
"""

from __future__ import annotations

import ast
import os
import random
import shutil
import subprocess
import sys
import time
from typing import TYPE_CHECKING

import pytest
from support.packages import Tea, advised_command, follow_advice, kill_everything

if TYPE_CHECKING:
    from support.folders import Project

OPEN = """
import concoord, shop
db = concoord.open("./data", shop)
def write(name, number): return db.get(shop.Diary, name).write(number)
def state(): return {it: db.get(shop.Diary, it).read() for it in db.objects(shop.Diary)}
"""

DIARY = """
import concoord, tea

class Diary:
    def __init__(self):
        self.entries = []

    def write(self, number):
        # This is edit {edit}.
        self.entries.append(number)
        return number

    @concoord.readonly
    def read(self):
        return self.entries
"""

MIGRATION = """
    @concoord.migration({0})
    def step_{0}(self):
        self.entries.append("migration {0}")
"""

COUPON = """
class Coupon:
    def redeem(self):
        self.is_redeemed = True
"""

NAMES = ["ada", "bob", "eve"]

KEPT_BACKUPS = 3
"""A folder keeps the backups from before this many migrations."""

State = dict[str, list[object]]


class Year:
    def __init__(self, project: Project, tea: Tea, seed: int) -> None:
        self.project = project
        self.tea = tea
        self.random = random.Random(seed)
        self.count = 0
        """Gives each write, edit and version a number of its own."""

        self.edit = 0
        self.migrations = 0
        """How many migrations the present branch has."""
        self.most_migrations = 0
        """The most migrations that the folder has ever had."""
        self.has_coupons = False

        self.state: State = {}
        self.unanswered: tuple[str, int] | None = None
        """A write that was under way at a kill. It may have taken effect."""
        self.before_migrations: list[State] = []
        """For each migration that the folder has run, the state before it."""
        self.save_files()

    def next_number(self) -> int:
        self.count += 1
        return self.count

    def save_files(self) -> None:
        source = DIARY.format(edit=self.edit)
        source += "".join(MIGRATION.format(it + 1) for it in range(self.migrations))
        self.project.write("shop.py", source + COUPON * self.has_coupons)

    def write(self) -> None:
        writes = [(self.random.choice(NAMES), self.next_number()) for _ in range(3)]
        program = OPEN + "".join(f"write{it}\n" for it in writes)
        if self.has_coupons:
            program += "db.get(shop.Coupon, 'spring').redeem()"
        self.project.output(program)
        for name, number in writes:
            self.state.setdefault(name, []).append(number)

    def kill_during_writes(self) -> None:
        with self.project.running(OPEN) as program:
            for _ in range(self.random.randint(1, 3)):
                name, number = self.random.choice(NAMES), self.next_number()
                assert program.ask(f"write({name!r}, {number})") == str(number)
                self.state.setdefault(name, []).append(number)
            self.unanswered = self.random.choice(NAMES), self.next_number()
            print(f"write{self.unanswered}", file=program.process.stdin, flush=True)
            time.sleep(self.random.choice([0, 0.002, 0.02]))
            kill_everything(self.project)

    def kill_during_open(self) -> None:
        """Kill a program that starts, converts the folder, upgrades it, or closes it."""
        command = [sys.executable, "-B", "-c", OPEN]
        with subprocess.Popen(command, cwd=self.project.folder, stderr=subprocess.DEVNULL):
            time.sleep(self.random.uniform(0.1, 3))
            kill_everything(self.project)

    def edit_method(self) -> None:
        self.edit = self.next_number()
        self.save_files()

    def add_migration(self) -> None:
        self.migrations += 1
        self.save_files()

    def switch_to_older_branch(self) -> None:
        self.migrations = max(0, self.migrations - 1)
        self.save_files()

    def switch_branch_with_coupons(self) -> None:
        self.has_coupons = not self.has_coupons
        self.save_files()

    def update_package(self) -> None:
        self.tea.install(f"{self.next_number()}.0.0")

    def continue_with_copy(self) -> None:
        original = self.project.data.rename(self.project.folder / "original")
        subprocess.run(["cp", "-a", original, self.project.data], check=True)
        shutil.rmtree(original)

    def move_away_and_back(self) -> None:
        moved = self.project.data.rename(self.project.folder / "moved")
        self.project.python("-c", "import concoord; concoord.open('./moved')")
        moved.rename(self.project.data)

    def add_stray_file(self) -> None:
        name = self.random.choice([".DS_Store", ".gitignore", "notes.txt", "notes.tmp"])
        (self.project.data / name).write_text("mine")

    def live_week(self) -> None:
        first = [self.write, self.write, self.kill_during_writes, self.kill_during_writes]
        changes = [
            self.edit_method,
            self.add_migration,
            self.switch_to_older_branch,
            self.switch_branch_with_coupons,
            self.update_package,
            self.update_package,
        ]
        file_events = [self.continue_with_copy, self.move_away_and_back, self.add_stray_file]
        events = [self.random.choice(it) for it in (first, changes, file_events)]
        if self.random.random() < 0.5:
            events.append(self.kill_during_open)
        print(", ".join(event.__name__ for event in events))
        for event in events:
            event()
        self.check(self.open_by_advice())

    def open_by_advice(self) -> State:
        """Return the state of the folder. Each kind of advice may be needed once."""
        followed = []
        while (done := self.project.python("-c", OPEN + "print(state())")).returncode:
            error = done.stderr.rpartition("FolderError: ")[2]
            if "with an empty body" in error and "`concoord restore" not in error:
                self.keep_lost_migrations()
                continue
            command = advised_command(error)[0]
            assert command not in followed, error
            followed.append(command)
            print(f"  follows the advice to run `{command}`")
            follow_advice(self.project, error)
            if command == "restore":
                assert self.migrations < len(self.before_migrations), error
                self.state = self.before_migrations[self.migrations]
                del self.before_migrations[self.migrations :]
                self.unanswered = None
        return ast.literal_eval(done.stdout)

    def keep_lost_migrations(self) -> None:
        """Follow the advice for a migration that is too old to have a backup."""
        print("  follows the advice to keep the migration")
        assert self.migrations < self.most_migrations - KEPT_BACKUPS
        assert self.migrations < len(self.before_migrations)
        self.migrations = len(self.before_migrations)
        self.save_files()

    def check(self, found: State) -> None:
        if self.unanswered:
            name, number = self.unanswered
            if number in found.get(name, []):
                self.state.setdefault(name, []).append(number)
            self.unanswered = None
        while len(self.before_migrations) < self.migrations:
            self.before_migrations.append(self.state)
            mark = f"migration {len(self.before_migrations)}"
            self.state = {name: [*entries, mark] for name, entries in self.state.items()}
        self.most_migrations = max(self.most_migrations, self.migrations)
        assert found == self.state


def live(project: Project, monkeypatch: pytest.MonkeyPatch, seed: int, weeks: int) -> None:
    year = Year(project, Tea(project, monkeypatch), seed)
    for _ in range(weeks):
        year.live_week()


def test_a_month(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    live(project, monkeypatch, seed=0, weeks=4)


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", [int(it) for it in os.environ.get("YEAR_SEED", "1 2 3").split()])
def test_a_year(project: Project, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    live(project, monkeypatch, seed, weeks=52)

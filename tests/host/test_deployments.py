"""Which classes an upgrade migrates, rehearsals, and rollbacks."""

import json
import os
import signal

import pytest
from invoicing import Price
from support import frames
from support.cluster import DURABLE, NEVER_ALONE, Cluster
from support.frames import WorkerProcess
from support.paths import CLASSES
from support.processes import children_of, runs
from support.waiting import until

import concoord
from concoord.proxy.jobs import Jobs

INVOICE, SHOWN = "invoicing.Invoice", "Price(total=7) (Line(text='tea', count=1), Place(row=3))"
METHOD_EDIT = {'return f"{self.price': 'return f"new {self.price'}
NEW_FIELDS = {
    "class State": "class Money(enum.Enum):\n    EUR = 1\n\nclass State",
    "    total: int": "    total: int\n    money: Money = Money.EUR\n    tip: int = 0",
    "count: int = 1": "count: int = 1\n    tags: list = dataclasses.field(default_factory=list)",
    "    row: int": "    row: int\n    seat: int = 0",
}
ALIAS = {
    "    total: int": """    cents: int = pydantic.Field(
        0, validation_alias=pydantic.AliasChoices("cents", "total"))"""
}
FROZEN = "dataclasses.dataclass(frozen=True, slots=True)"
ABSTRACT = "total: int\n    @abc.abstractmethod\n    def refund(self): ..."
HOOK = {"    def show": "    def __concoord_migrate__(self): self.price.total *= 2\n    def show"}


def write(folder, edits):
    source = (CLASSES / "invoicing.py").read_text()
    for old, new in edits.items():
        assert old in source
        source = source.replace(old, new)
    (folder / "invoicing.py").write_text(source)
    return folder


@pytest.fixture(scope="module")
def described():
    with WorkerProcess(INVOICE) as old:
        old.call("__concoordcreate__")
        _, listed = old.snapshot()[INVOICE][b"t"]
        return old.snapshot(lambda number: frames.describe_types(number, INVOICE, listed))


@pytest.mark.parametrize(
    ("edits", "reason"),
    [
        (
            METHOD_EDIT
            | {
                "PAID = 2": "PAID = 2\n    LOST = 3",
                "int = 1": "int = 2",
                "level):": "level, b=1):",
            }
            | {"words: str": "other_words: str"},
            None,
        ),
        ({"OPEN = 1": "OPEN = 3"}, "class invoicing.State has changed"),
        ({"enum.Enum": "enum.IntEnum"}, "class invoicing.State has changed"),
        ({", slots=True": ""}, "class invoicing.Line has changed"),
        (
            {"import enum": "import attrs, enum", FROZEN: "attrs.frozen(weakref_slot=False)"},
            "class invoicing.Line has",
        ),
        (
            {"import enum": "import abc, enum", "total: int": ABSTRACT, "Price(total=7)": "None"},
            "class invoicing.Price has",
        ),
        ({"Place": "Seat"}, "class invoicing.Place has changed"),
        (ALIAS, "class invoicing.Price has changed"),
        (
            {"    def show": "    def __del__(self): ...\n    def show"},
            "class invoicing.Invoice has",
        ),
        ({"north": "south"}, "class invoicing.Invoice has changed"),
        ({'"region")': '"region", unique=True)'}, "list of indexes"),
        ({"self.lines =": "self.rows = self.lines ="}, "attributes that __init__ sets"),
        ({"level):": "level, reason):"}, "method _remind of a timer"),
        ({"NOBODY": "NONE"}, "sentinel invoicing:NOBODY"),
        (HOOK, "it has __concoord_migrate__"),
    ],
)
def test_class_is_spared_unless_its_stored_types_change(described, tmp_path, edits, reason):
    with WorkerProcess(INVOICE, folder=write(tmp_path, edits)) as new:
        _, result = new.ask(frames.compare_types(described))
    assert reason in str(result) if reason else result is None


class Ledger(Cluster):
    def get(self, cls="Invoice", name=""):
        return self.enter_context(
            concoord.connect(self.bootstrap, cls=f"invoicing.{cls}", name=name)
        )

    def upgrade(self, edits, *words):
        write(self.folder, edits)
        return self.command(*words or [INVOICE])

    def command(self, *words):
        done = self.run("upgrade", *words, "-b", self.bootstrap)
        return done.stderr + done.stdout


@pytest.fixture
def ledger(tmp_path):
    with Ledger(write(tmp_path, {}), DURABLE, NEVER_ALONE) as ledger:
        ledger.start(INVOICE)
        concoord.create(ledger.get())
        ledger.get("Diary").write()
        yield ledger


@pytest.mark.long
def test_edit_of_a_method_migrates_nothing_and_is_rolled_back_once(ledger):
    assert "No object needed a migration" in ledger.upgrade(METHOD_EDIT)
    assert ledger.get().show() == f"new {SHOWN}"
    ledger.restart()
    (ledger.folder / "invoicing.py").unlink()
    assert "No object needed a migration.\nrolled back" in ledger.command("--rollback")
    assert "no upgrade to undo" in ledger.command("--rollback")
    assert ledger.get().show() == SHOWN


@pytest.mark.long
def test_rehearsal_reports_and_changes_nothing(ledger):
    write(ledger.folder, NEW_FIELDS | HOOK)
    result = json.loads(ledger.ask("upgrade", INVOICE, "--rehearse", "--json"))
    assert (result["upgraded"], list(result["migrated"])) == (False, [INVOICE])
    refused = ledger.upgrade({"level):": "level, reason):"}, INVOICE, "--rehearse")
    assert "a timer will call _remind(...) of the Invoice object ''" in refused
    assert ledger.get().show() == SHOWN


@pytest.mark.long
def test_cluster_imports_the_code_again_after_a_rehearsal(ledger):
    setting = ledger.folder / "setting"
    edits = {
        "class State": f"SETTING = open({str(setting)!r}).read()\n\nclass State",
        'return f"{self.price': 'return f"{SETTING} {self.price',
    }
    setting.write_text("first")
    assert "rehearsal succeeded" in ledger.upgrade(edits, INVOICE, "--rehearse")
    setting.write_text("second")
    ledger.upgrade(edits)
    assert ledger.get().show() == f"second {SHOWN}"


@pytest.fixture
def alone(tmp_path):
    """The replica of a folder, which keeps the process of a rehearsal."""
    with Ledger(write(tmp_path, {}), DURABLE, "--alone") as ledger:
        ledger.start(INVOICE, 1)
        concoord.create(ledger.get())
        yield ledger


@pytest.mark.long
def test_upgrade_after_a_rehearsal_has_its_own_code_and_the_latest_objects(alone):
    assert "rehearsal succeeded" in alone.upgrade(METHOD_EDIT, INVOICE, "--rehearse")
    alone.get(name="later").set("total", 8)
    alone.upgrade(METHOD_EDIT)
    assert alone.get(name="later").show() == "new " + SHOWN.replace("7", "8")

    assert "rehearsal succeeded" in alone.upgrade({}, INVOICE, "--rehearse", "--force")
    alone.upgrade({'return f"{self.price': 'return f"newer {self.price'})
    assert alone.get().show() == f"newer {SHOWN}"


def test_upgrade_succeeds_if_the_process_of_its_rehearsal_has_died(alone):
    replica = alone.replicas[0].pid
    workers = set(children_of(replica))
    assert "rehearsal succeeded" in alone.upgrade(METHOD_EDIT, INVOICE, "--rehearse")
    (kept,) = set(children_of(replica)) - workers
    os.kill(kept, signal.SIGKILL)
    until(lambda: not runs(kept))
    assert "upgraded invoicing.Invoice" in alone.upgrade(METHOD_EDIT)


@pytest.mark.long
def test_rollback_drops_defaults_and_counts_other_values(ledger):
    assert "since the class invoicing.Line has changed" in ledger.upgrade(NEW_FIELDS)
    assert "rehearsal succeeded" in ledger.command("--rollback", "--rehearse")
    for name in "ab":
        ledger.get(name=name).set("tip", 5)
    assert "lose values of Price.tip (2)." in ledger.command("--rollback")
    assert "tip=5" in ledger.get(name="a").show()
    assert "rolled back in" in ledger.command("--rollback", "--force")
    assert ledger.get(name="a").show() == SHOWN


@pytest.mark.long
def test_rollback_counts_the_timers_of_a_new_method(ledger):
    ledger.upgrade(
        {"    def show": "    def plan(self): concoord.call_later(99, 'plan')\n    def show"}
    )
    ledger.get().plan()
    assert "lose timers of plan (1)." in ledger.command("--rollback")
    assert "rolled back in" in ledger.command("--rollback", "--force")


@pytest.mark.long
def test_rollback_of_a_hook_needs_force_and_runs_none(ledger):
    ledger.upgrade(HOOK)
    ledger.upgrade(HOOK | NEW_FIELDS)
    assert "may have changed the meaning" in ledger.command("--rollback")
    ledger.command("--rollback", "--force")
    assert ledger.get().show() == SHOWN.replace("7", "28")


@pytest.mark.long
def test_rollback_restores_names_and_keeps_ready_made_classes(ledger):
    edits = ALIAS | {"Invoice": "Bill", "class Diary": "class Extra: ...\nclass Diary"}
    ledger.upgrade(edits, "--rename", "Invoice=Bill", "invoicing.Extra", "Jobs")
    assert ledger.get("Bill").show() == SHOWN.replace("total", "cents")
    assert "remove invoicing.Extra" in (output := ledger.command("--rollback"))
    assert ledger.get().show() == SHOWN, output
    ledger.enter_context(Jobs(ledger.bootstrap)).task(name="mail")(lambda job: None).start()
    assert "No object needed a migration" in ledger.upgrade(METHOD_EDIT)


TASKS = """
from concoord.proxy.jobs import Jobs
jobs = Jobs("127.0.0.1:1")
jobs.task(name="charge")(lambda job, price: None)
"""


@pytest.mark.long
def test_dry_run_warns_of_stored_jobs_that_no_longer_fit(ledger):
    ledger.command("Jobs")
    jobs = ledger.enter_context(Jobs(ledger.bootstrap))
    jobs.start("charge", [Price(total=7)], id="renamed")
    jobs.start("charge", id="bare")
    (ledger.folder / "tasks.py").write_text(TASKS)
    output = ledger.upgrade(
        {"total: int": "cents: int = 0"}, INVOICE, "--dry-run", "--tasks=tasks:jobs"
    )
    assert "'renamed') in the queue '' don't fit: Price lacks the field" in output
    assert "'bare') in the queue '' don't fit: the arguments" in output
    assert "Warning" not in ledger.upgrade(ALIAS, INVOICE, "--dry-run")


WAITING_HOOK = """    def __concoord_migrate__(self):
        sys.stderr.write("migrating\\n")
        while os.path.exists("wait"):
            select.select([], [], [], 0.01)
    def show"""


@pytest.mark.long
def test_type_that_is_first_stored_during_the_upgrade_is_migrated_everywhere(ledger):
    ledger.start(INVOICE, 2)
    waiting = {"import enum": "import enum, os, select, sys", "    def show": WAITING_HOOK}
    (write(ledger.folder, ALIAS | waiting) / "wait").touch()
    command = ledger.spawn("upgrade", *ledger.program, "upgrade", INVOICE, "-b", ledger.bootstrap)
    ledger.until(lambda: all("migrating" in ledger.log(it) for it in range(3)))
    ledger.get("Diary").write(9)
    ledger.kill(2)
    (ledger.folder / "wait").unlink()
    assert command.wait() == 0
    assert ledger.get("Diary").read() == "Price(cents=9)"
    ledger.serve([2])
    ledger.compare()


@pytest.mark.long
def test_replica_drops_its_draft_of_a_class_that_another_has_spared(ledger, tmp_path_factory):
    (folder := tmp_path_factory.mktemp("doubting")).joinpath("doubts").touch()
    ledger.start(INVOICE, folder=write(folder, {}))
    only_there = """    if os.path.exists("doubts"):
        def __concoord_migrate__(self):
            sys.stderr.write("migrating\\n")
            self.price = None
    def show"""
    ledger.upgrade({"import enum": "import enum, os, sys", "    def show": only_there})
    assert ledger.get().show() == SHOWN
    ledger.compare()
    assert "migrating" in ledger.log(1)

"""An upgrade to code that has no name for a stored sentinel."""

import contextlib

import pytest
from support import frames
from support.frames import WorkerProcess

pytestmark = pytest.mark.heavy

SOURCE = """
import concoord

{names} = object()

class Form:
    def __init__(self):
        self.age = None

    def clear(self):
        self.age = {name}

    def is_clear(self):
        return self.age is {name}
"""
REPLACING = """
    def __concoord_migrate__(self):
        if type(self.age) is object:
            self.age = UNSET
"""


@pytest.fixture
def worker_with(tmp_path):
    """Return a function that starts a worker whose sentinel has these names."""

    def start(*names, more="", **options):
        folder = tmp_path / str(len(list(tmp_path.iterdir())))
        folder.mkdir()
        source = SOURCE.format(names=" = ".join(names), name=names[0])
        (folder / "forms.py").write_text(source + more)
        return stack.enter_context(WorkerProcess("forms.Form", folder=folder, **options))

    with contextlib.ExitStack() as stack:
        yield start


def test_renamed_sentinel_needs_its_old_name_or_a_migration(worker_with):
    old = worker_with("MISSING")
    old.call("clear")
    refusal = worker_with("UNSET").migrate_from(old)
    assert "the sentinel forms.MISSING, which the new code lacks" in str(refusal)
    with_both = worker_with("UNSET", "MISSING")
    for new in with_both, worker_with("UNSET", more=REPLACING):
        assert new.migrate_from(old) is None
        assert new.call("is_clear") is True
    last = worker_with("UNSET")
    assert last.migrate_from(with_both) is None
    assert last.call("is_clear") is True


def test_sentinel_that_version_5_has_lost_stops_no_restart_and_no_upgrade(worker_with):
    old = worker_with("MISSING", version=5)
    old.call("clear")
    renamed = worker_with("UNSET", version=5)
    assert renamed.migrate_from(old) is None
    restarted = worker_with("UNSET")
    assert restarted.ask(frames.restore(renamed.snapshot())) == ("restored", None)
    assert restarted.call("is_clear") is False
    assert worker_with("UNSET").migrate_from(restarted) is None

"""If `__concoord_removing__` fails, the caller, the history and the command report that."""

import contextlib
import subprocess

import pytest
from halfway import Brittle
from support.paths import CONCOORD

import concoord
from concoord.exception import ConcoordWarning
from concoord.testing import Cluster


def test_caller_and_history_learn_of_a_failed_hook():
    with (
        Cluster(1, Brittle) as cluster,
        contextlib.closing(concoord.Session(cluster.address)) as session,
    ):

        def run(*words):
            command = [*CONCOORD, "objects", *words, "-b", cluster.address]
            return subprocess.run(command, capture_output=True, text=True, check=False)

        brittle = concoord.proxy_for(Brittle)(session=session, name="a")
        brittle.touch()
        kept = run("remove", "Brittle", "a")
        assert kept.returncode == 7
        assert "KeyError" in kept.stderr
        assert "--force" in kept.stderr
        with pytest.warns(ConcoordWarning, match="__concoord_removing__ .*KeyError"):
            assert concoord.remove(brittle, force=True)
        history = run("history", "Brittle", "a").stdout.splitlines()
        assert any("__concoord_removing__" in line and "KeyError" in line for line in history)

        brittle.touch()
        erased = run("remove", "Brittle", "a", "--erase", "--force")
        assert erased.returncode == 7
        assert "erased" not in erased.stdout
        assert not concoord.exists(brittle)

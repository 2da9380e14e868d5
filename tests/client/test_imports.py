"""The layers of the package, what each kind of program loads, and the old names of modules."""

from __future__ import annotations

import ast
import functools
import graphlib
import importlib
import json
import pickle
import re
import subprocess
import sys
from pathlib import Path

import pytest

import concoord
from concoord._base.old_names import MOVED
from concoord._concoord import BUILTIN_CLASSES
from concoord._host import waits
from concoord._host.old_versions.shared_waits import Waits
from concoord._wiring import HOMES

ROOT = Path(concoord.__file__).parents[1]
FILES = {
    ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): file
    for file in (ROOT / "concoord").rglob("*.py")
}


LAYERS = {
    "base": ("_base", "exception", "standin"),
    "values": ("_values",),
    "client": ("_client", "object"),
    "worker": ("_host", "threadingobject"),
    "jobs": ("_jobs",),
    "tools": ("_tools",),
    "top": ("", "__main__", "_pytest", "_wiring", "aio", "proxy", "testing", "tooz"),
}
"""The entries of the package, from the lowest layer to the highest."""


def rank(module: str) -> int:
    entry = module.partition(".")[2].partition(".")[0]
    if module.startswith("concoord.object."):
        layer = "jobs"  # the ready-made hosted classes
    else:
        (layer,) = (name for name, entries in LAYERS.items() if entry in entries)
    return list(LAYERS).index(layer)


def imports_in(source: str) -> set[str]:
    """Return the modules of the package that a source imports, also in functions and for types.

    A public name, such as `concoord.get`, stands for the module that defines it.
    """
    names = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, "the package has no relative imports"
            names.update(f"{node.module}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Attribute) and ast.unparse(node.value) == "concoord":
            names.add(f"concoord.{node.attr}")
        elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith("import_module"):
            names.update(re.findall(r"concoord(?:\.\w+)+", ast.unparse(node)))
    return set(map(module_of, names)) & FILES.keys() - {"concoord"}


def module_of(name: str) -> str:
    if name in FILES:
        return name
    module, _, attribute = name.rpartition(".")
    return HOMES.get(attribute, "") if module == "concoord" else MOVED.get(module, module)


@functools.cache
def all_imports() -> dict[str, set[str]]:
    """This is no constant, since each process of pytest would compute it."""
    return {name: imports_in(file.read_text()) for name, file in FILES.items()}


def loaded_by(program: str) -> set[str]:
    """Return the modules of the package that a new Python has loaded after this program."""
    show = "import sys; print(*{it.__name__ for it in list(sys.modules.values()) if it})"
    output = subprocess.check_output([sys.executable, "-c", f"{program}\n{show}"], text=True)
    return {name for name in output.split() if name.startswith("concoord.")}


def test_all_kinds_of_imports_count() -> None:
    source = (
        "if TYPE_CHECKING:\n    from concoord._host import waits\n"
        "def f():\n    from concoord._client.proxy import Proxy\n    import os, concoord\n"
        "    importlib.import_module('concoord.aio.jobs')\n    concoord.start_job()\n"
    )
    assert imports_in(source) == {
        "concoord._client.proxy",
        "concoord._host.waits",
        "concoord._jobs.client.start",
        "concoord.aio.jobs",
    }


@pytest.mark.long
def test_package_has_no_import_cycle() -> None:
    # The `CycleError` lists the modules of a cycle.
    graphlib.TopologicalSorter(all_imports()).prepare()


@pytest.mark.long
def test_no_module_imports_a_higher_layer() -> None:
    imports = ((name, used) for name, modules in all_imports().items() for used in modules)
    assert [(name, used) for name, used in imports if rank(used) > rank(name)] == []


@pytest.mark.long
def test_client_imports_nothing_of_the_worker_and_the_worker_no_session() -> None:
    client = loaded_by(
        "import collections, concoord, concoord.aio, concoord.proxy.lock\n"
        "concoord.open, concoord.decode(concoord.encode(collections.deque([1])))"
    )
    assert not {name for name in client if name.startswith("concoord._host")}
    worker = loaded_by(
        "import concoord._host.host, concoord.object.jobs, concoord.object.schedule\n"
        "concoord._base.hooks.load_names_for_methods()"
    )
    assert {name for name in worker if name.startswith("concoord._client.")} == {
        "concoord._client.existence",
        "concoord._client.object_fields",
    }


def test_import_of_the_package_loads_no_layer() -> None:
    assert loaded_by("import concoord") == {
        "concoord._base",
        "concoord._base.hooks",
        "concoord._base.no_fork",
        "concoord._base.old_names",
        "concoord._concoord",
        "concoord._wiring",
    }


def test_type_checkers_and_programs_see_the_same_public_names() -> None:
    tree = ast.parse(FILES["concoord"].read_text())
    imports = (node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom))
    declared = {alias.name: node.module for node in imports for alias in node.names}
    assert HOMES.items() <= declared.items()
    assert set(concoord.__all__) == HOMES.keys() - {"open"} | {"__version__", "decode", "encode"}
    assert {*concoord.__all__, "open", "exception"} <= set(dir(concoord))


def test_plain_import_gives_the_exceptions_and_no_unknown_name() -> None:
    loaded_by("import concoord; concoord.exception.ConcoordError; concoord.standin.Record")
    with pytest.raises(AttributeError, match="module 'concoord' has no attribute 'Counter'"):
        concoord.Counter  # noqa: B018


@pytest.mark.parametrize(
    "value", [concoord.Row("a", (1,), 2, "c"), waits.Client(1, 2)], ids=lambda it: type(it).__name__
)
def test_value_of_an_own_class_arrives_before_a_program_has_used_that_class(value) -> None:
    loaded_by(
        f"import concoord; value = concoord.decode({concoord.encode(value)!r})\n"
        f"assert type(value).__module__ == {type(value).__module__!r}, type(value)"
    )


def test_standard_exception_arrives_before_a_program_has_imported_its_module() -> None:
    error = json.JSONDecodeError("bad", "", 0)
    loaded_by(
        f"import concoord; error = concoord.decode({concoord.encode(error)!r})\n"
        "assert type(error).__module__ == 'json.decoder', type(error)"
    )


def test_exit_handler_that_is_registered_before_the_first_call_can_make_calls(shared) -> None:
    program = f"""
import atexit, concoord
atexit.register(lambda: print(counter.increment(), counter.session.state))
from concoord.proxy import Counter
counter = Counter({shared.bootstrap!r}, name="exit handler")
counter.increment()
"""
    assert "connected" in subprocess.check_output([sys.executable, "-c", program], text=True)


def test_finalizer_at_the_end_of_a_program_can_use_a_name_for_the_first_time() -> None:
    program = """
import concoord, concoord.proxy.counter
class Last:
    def __del__(self, concoord=concoord):
        print(concoord.close.__name__)
last = Last()
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "close\n"


def test_child_can_use_a_name_that_another_thread_was_loading_at_the_fork() -> None:
    # The loading thread stops in the middle of its imports, until the main thread begins to fork.
    program = """
import concoord, logging, os, signal, sys, threading
is_loading = threading.Event()
is_forking = threading.Event()
loader = threading.Thread(target=lambda: concoord.Session)
def pause(frame, event, _):
    if frame.f_globals["__name__"] == "concoord._client.session":
        sys.setprofile(None)
        is_loading.set()
        is_forking.wait()
        logging.getLogger("needs the lock of logging")
threading.setprofile(pause)
os.register_at_fork(before=is_forking.set)
loader.start()
is_loading.wait()
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
signal.alarm(60)
concoord.Session
"""
    ignore_warning = "-Wignore:This process:DeprecationWarning"  # Python's own, from 3.12 on
    command = [sys.executable, ignore_warning, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")


def test_child_of_a_process_with_threads_imports_nothing_to_send_values() -> None:
    program = """
import collections, concoord, dataclasses, os, sys, threading
@dataclasses.dataclass
class Point:
    x: int
threading.Thread(target=threading.Event().wait, daemon=True).start()
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
before = set(sys.modules)
concoord.open, concoord.decode(concoord.encode([Point(1), collections.deque(), KeyError(1)]))
print(*sys.modules.keys() - before)
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True).split() == []


@pytest.mark.long
def test_present_code_takes_only_a_few_modules_from_old_versions() -> None:
    old = "concoord._host.old_versions."
    used = (used for name, used in all_imports().items() if not name.startswith(old))
    taken = {it.removeprefix(old) for it in set().union(*used) if it.startswith(old)}
    assert taken == {
        "durations",
        "version4_signatures",
        "version5_edits",
        "version5_indexes",
        "version5_operators",
        "version5_zones",
    }


@pytest.mark.heavy
@pytest.mark.parametrize(("old", "new"), MOVED.items())
def test_old_name_imports_the_moved_module(old: str, new: str) -> None:
    loaded_by(f"import {old}, {new}; assert {old} is {new}")


def test_pickles_name_the_modules_of_release_2_3() -> None:
    from concoord._base import facets, index, search
    from concoord._jobs.schedules import calls, rules
    from concoord._values import forwarding

    stored = {
        "concoord._facets": facets.BeyondReachError,
        "concoord._forwarding": forwarding.call,
        "concoord._index": index.Each,
        "concoord._mark": concoord.readonly,
        "concoord._schedules.calls": calls.TimeLimitError,
        "concoord._schedules.rules": rules.Rule,
        "concoord._search": search.AnyOf,
    }
    for module, value in stored.items():
        assert pickle.dumps(value, 0).startswith(f"c{module}\n{value.__name__}\n".encode())


@pytest.mark.parametrize("package", ["concoord.object", "concoord.proxy"])
def test_each_built_in_class_has_its_module(package: str) -> None:
    for name in (dotted.rpartition(".")[2] for dotted in BUILTIN_CLASSES):
        cls = getattr(importlib.import_module(f"{package}.{name.lower()}"), name)
        assert cls is getattr(sys.modules[package], name) is pickle.loads(pickle.dumps(cls))


def test_pickle_has_the_bytes_of_release_2_0() -> None:
    value = (
        Waits(),
        waits.Command(waits.Client(1, 2), 3, "get"),
        concoord.wake,
        concoord.Party,
    )
    released = (
        b"\x80\x05\x95\x89\x00\x00\x00\x00\x00\x00\x00(\x8c\x0fconcoord._waits\x94\x8c\x05Wait"
        b"s\x94\x93\x94)\x81\x94(}\x94]\x94}\x94K\x00K\x00K\x00t\x94bh\x00\x8c\x07Command\x94\x93"
        b"\x94h\x00\x8c\x06Client\x94\x93\x94K\x01K\x02\x86\x94\x81\x94K\x03\x8c\x03get\x94\x87\x94\x81\x94h\x00"
        b"\x8c\x04wake\x94\x93\x94\x8c\x0fconcoord._proxy\x94\x8c\x05Party\x94\x93"
        b"\x94t\x94."
    )
    assert pickle.dumps(value, 5) == released

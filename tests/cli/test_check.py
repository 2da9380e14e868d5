"""The command `concoord check`."""

from __future__ import annotations

import json
import sys
import textwrap
from pathlib import Path

import pytest
from support.paths import ROOT

from concoord._host.code.load import load_class
from concoord._tools.check import check, main

EXAMPLES = ROOT / "examples"

TEMPLATE = """\
import collections, concoord, dataclasses, os, random, socket, struct, threading, time, typing, uuid
import functools, subprocess as sp, weakref
from pathlib import Path
from time import sleep as pause

SEEN = {{}}
DEFAULTS = {{"tags": [], "size": 1}}

class Guest: pass
class Seat(typing.NamedTuple): row: int

class Shop(typing.Generic[typing.AnyStr]):
    everyone = []

    def __init__(self):
        self.items = []

{}
"""

# The name of a fault, a part of its remedy, and methods with the fault in their last line.
FAULTS = [
    ("environment", "as an argument", "def f(self):\n return os.environ['TAX']"),
    ("host name", "as an argument", "def f(self):\n return socket.gethostname()"),
    (
        "pydantic clock",
        "datetime.now()",
        "def f(self):\n import pydantic\n return pydantic.PastDate",
    ),
    ("numpy clock", "datetime.now()", "def f(self):\n import numpy\n numpy.datetime64('now')"),
    ("address", "counter", "def f(self):\n return sorted(self.items, key=id)"),
    ("file read", "file in the client", "def f(self, name):\n return Path(name).read_text()"),
    ("file write", "file in the client", "def f(self):\n open('log', 'w').write('sold')"),
    ("socket", "network", "def f(self, to):\n socket.create_connection(to)"),
    ("subprocess", "Do the work", "def f(self):\n sp.run(['date'])"),
    ("thread", "Do the work", "def f(self):\n threading.Thread(target=print).start()"),
    ("sleep", "call_later", "def f(self):\n pause(1)"),
    ("global", "attribute of self", "def f(self, key):\n SEEN[key] = True"),
    ("class attribute", "attribute of self", "def f(self, who):\n self.everyone.append(who)"),
    ("mutable default", "Use None", "def f(self, item, cart=[]):\n cart.append(item)"),
    ("readonly", "Remove @readonly", "@concoord.readonly\ndef f(self):\n return self.items.pop()"),
    ("lambda", "plain data", "def f(self, n):\n self.stock = collections.defaultdict(lambda: n)"),
    ("generator", "plain data", "def f(self):\n self.rest = (each for each in self.items)"),
    ("lock", "plain data", "def f(self):\n lock = threading.Lock()\n self.items.append(lock)"),
    ("local class", "plain data", "def f(self):\n class Item: pass\n self.items = [Item()]"),
    ("weak reference", "plain data", "def f(self, owner):\n self.owner = weakref.ref(owner)"),
    ("finalizer", "ordinary method", "def __del__(self): pass"),
    ("failing constructor", "without arguments", "def __init__(self, size=0): 1 / size"),
]
VARIANTS = [
    ("settings", "argument", "def f(self):\n import pydantic_settings as it\n it.BaseSettings()"),
    ("found by pickle", "plain data", "def __init__(self):\n self.form = struct.Struct('i')"),
    ("proxy_for", "proxies", "def f(self, at):\n concoord.proxy_for(Shop)(at, name='b').f(at)"),
    ("asyncio proxy_for", "proxies", "def f(self, at):\n concoord.aio.proxy_for(Shop)(at)"),
    ("built-in proxy", "proxies", "def f(self, at):\n concoord.proxy.Counter(at).increment()"),
    ("imported proxy", "proxies", "def f(self):\n from concoord.proxy.log import Log\n Log('')"),
    ("asyncio proxy", "proxies", "def f(self):\n from concoord.aio import Lock\n Lock('')"),
    ("one hook", "both", "def __concoord_snapshot__(self): pass"),
    ("local import", "as an argument", "def f(self):\n from os import getpid as p\n return p()"),
    ("global statement", "attribute of self", "def f(self):\n global total\n total = 1"),
    ("class by name", "attribute of self", "def f(self):\n Shop.count = 1"),
    ("class by type", "attribute of self", "def f(self):\n type(self).count = 1"),
    (
        "stored default",
        "Use None",
        "def f(self): self.items.pop()\ndef __init__(self, items=[]):\n self.items = items",
    ),
    ("generator method", "plain data", "def _g(_): yield\ndef f(self):\n self.rest = self._g()"),
    ("alias", "@readonly", "@concoord.readonly\ndef f(self):\n x = self.items\n x.sort()"),
    ("guard", "in a timer", "def __concoord_guards__(self, token):\n return self.items.pop()"),
    (
        "timer in a read",
        "@readonly",
        "@concoord.readonly\ndef f(self): concoord.call_later(1, 'f')",
    ),
    ("removal in a read", "@readonly", "@concoord.readonly\ndef f(self): concoord.remove_self()"),
    ("event in a read", "@readonly", "@concoord.readonly\ndef f(self): concoord.emit(1)"),
    ("token in a read", "@readonly", "@concoord.readonly\ndef f(self): concoord.fencing_token()"),
    (
        "get in a timer",
        "@concoord.atomic",
        "@concoord.atomic\ndef f(self): concoord.call_later(1, 'g')\n"
        "def g(self): self.h()\ndef h(self): concoord.get(Shop)",
    ),
    ("helper", "@readonly", "def g(self): self.n = 1\n@concoord.readonly\ndef f(self): self.g()"),
]
STOCK = "def __init__(self): self.stock = collections.defaultdict(int)\n"
GUESTS = "def __init__(self): self.guests = set()\ndef add(self): self.guests.add(Guest())\n"
TAG = "def tag(self, text): self.options['tags'].append(text)\n"
READ = "@concoord.readonly\ndef f(self, key):\n "
DIFFERENCES = [
    ("pop of a set", "sort the items", GUESTS + "def f(self): return self.guests.pop()"),
    ("loop over a set", "sort the items", GUESTS + "def f(self): return [1 for _ in self.guests]"),
    (
        "annotated set",
        "sort the items",
        "def __init__(self): self.guests: set[Guest] = set()\ndef f(self): list(self.guests)",
    ),
    ("hash", "counter", "def f(self, guest: Guest): return hash(guest)"),
    ("str", "counter", "def f(self):\n guest = Guest()\n return str(guest)"),
    ("formatted text", "counter", "def f(self): return f'{self}'"),
    ("defaultdict", ".get(", STOCK + READ + "return self.stock[key]"),
    (
        "helper of a read",
        ".get(",
        STOCK + READ + "self._g(key)\ndef _g(self, key): self.stock[key]",
    ),
    ("cached value", "@property", "def f(self): return 1\nkey = functools.cached_property(f)"),
    ("shallow copy", "deepcopy", TAG + "def __init__(self): self.options = dict(DEFAULTS)"),
    ("unpacked dict", "deepcopy", TAG + "def __init__(self): self.options = {**DEFAULTS}"),
    ("no copy", "deepcopy", "def f(self): self.seen[1] = 1\ndef __init__(self): self.seen = SEEN"),
    ("numpy", "default_rng", "def f(self):\n import numpy as np\n return np.random.rand()"),
    ("salt", "default_rng", "def f(self):\n import bcrypt\n return bcrypt.gensalt()"),
    ("uuid7", "default_rng", "def f(self):\n from uuid_utils import uuid7\n return uuid7()"),
]
HARMLESS = [
    "def __init__(self): self.stock = collections.defaultdict(lambda: len(SEEN))",
    "def f(self, n): self.key = lambda each, n=n: [n * it for it in each]",
    GUESTS + "def f(self): return len(self.guests), sorted(1 for _ in self.guests)",
    GUESTS.replace("Guest()", "Seat(1)") + "def f(self): return self.guests.pop(), hash(Seat(1))",
    STOCK + READ + "return self.stock[key] if key in self.stock else self.stock.get(key)",
    STOCK + "def f(self, key): return self.stock[key]",
    "def __init__(self): self.options = dict(DEFAULTS)\ndef f(self): self.options['size'] = 2",
    "def f(self):\n import numpy\n return numpy.random.default_rng().random()",
    "def f(self): return time.time(), random.random(), uuid.uuid4(), hash('a'), list({'a', 'b'})",
    "def f(self):\n from concoord.proxy.schedule import Run\n return Run, concoord.Proxy",
    "def f(self, id, open, os): return id, open(), os.environ",
    "def f(self, thread: threading.Thread, keys=[]): return [SEEN[key] for key in keys]",
    "def f(self): self.items = sorted((each for each in self.items), key=lambda each: -each)",
    "def f(self): return os.getpid()  # concoord: ignore",
    "def __init__(self): self.everyone = []\ndef f(self): self.everyone.append(1)",
    "def __init__(self): print(concoord.call_later(1, 'f'))",
    "@concoord.readonly\ndef f(self):\n copy = self.items[:]\n copy.sort()\n self.f()",
    "def __init__(self): self.key = lambda: 1\n"
    "def __concoord_snapshot__(self): pass\ndef __concoord_restore__(self, state): pass",
]
STANDARD_CLASSES = [
    "argparse.Namespace", "calendar.Calendar", "calendar.HTMLCalendar", "calendar.TextCalendar",
    "collections.ChainMap", "collections.Counter", "collections.UserDict", "collections.UserList",
    "difflib.Differ", "difflib.SequenceMatcher", "email.charset.Charset", "email.header.Header",
    "email.message.Message", "fractions.Fraction", "graphlib.TopologicalSorter",
    "html.parser.HTMLParser", "http.cookiejar.DefaultCookiePolicy", "http.cookies.Morsel",
    "http.cookies.SimpleCookie", "json.JSONEncoder", "logging.Filter", "mailbox.MaildirMessage",
    "optparse.Values", "pathlib.PurePosixPath", "random.Random", "statistics.NormalDist",
    "string.Formatter", "textwrap.TextWrapper", "wsgiref.headers.Headers",
    "xml.dom.minidom.Document",
]  # fmt: skip
TRUE_ALARMS = {
    ("optparse.Values", "file"),  # `read_file` opens a file
    ("optparse.Values", "address"),  # `__repr__` returns the address
    ("xml.dom.minidom.Document", "address"),  # so does `__repr__` of its elements
}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Run in an empty folder, and forget its modules afterwards."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield
    for file in tmp_path.glob("*.py"):
        sys.modules.pop(file.stem, None)


def write_shop(methods):
    """Write `shop.py`, and return the number of its last line."""
    source = TEMPLATE.format(textwrap.indent(methods, "    "))
    if "__init__" in methods:
        source = source.replace("__init__", "reset", 1)
    Path("shop.py").write_text(source)
    return source.count("\n")


@pytest.mark.parametrize("fault", FAULTS + VARIANTS + DIFFERENCES, ids=lambda fault: fault[0])
def test_fault_is_reported_with_file_line_and_remedy(fault, capsys):
    _, expected, methods = fault
    line = write_shop(methods)
    assert main(["shop.Shop"]) == 14
    problem, remedy = capsys.readouterr().out.splitlines()
    assert problem.startswith(f"shop.py:{line}: ")
    assert expected in remedy


@pytest.mark.parametrize(("comment", "code"), [("", 14), ("# concoord: ignore", 0)])
def test_library_can_silence_what_its_subclasses_inherit(comment, code, tmp_path, monkeypatch):
    libraries = tmp_path / "site-packages"
    libraries.mkdir()
    source = f"import time\nclass Base:\n    def wait(self): time.sleep(1) {comment}"
    (libraries / f"base{code}.py").write_text(source)
    monkeypatch.syspath_prepend(libraries)
    Path("shop.py").write_text(f"from base{code} import Base\nclass Shop(Base): ...")
    assert main(["shop.Shop"]) == code


@pytest.mark.parametrize("methods", HARMLESS)
def test_harmless_code_has_no_findings(methods, capsys):
    write_shop(methods)
    assert main(["shop.Shop"]) == 0
    assert capsys.readouterr().out == "No problems found in shop.Shop.\n"


def test_lost_hook_is_a_note_that_changes_neither_exit_code_nor_findings(capsys):
    line = write_shop("def __concoord_lost__(self, session): pass")
    for options, output in ([], "No problems found in shop.Shop.\n"), (["--json"], "[]\n"):
        assert main([*options, "shop.Shop"]) == 0
        printed = capsys.readouterr()
        problem, remedy = printed.err.splitlines()
        assert printed.out == output
        assert problem.startswith(f"shop.py:{line}: note: ")
        assert "every object of Shop is loaded and written whenever any client ends" in problem
        assert "concoord.call_when_lost" in remedy


@pytest.mark.parametrize(
    ("statement", "is_noted"),
    [
        ("decimal.getcontext().prec = 3", True),
        ("context.traps[decimal.Inexact] = True", True),
        ("decimal.setcontext(decimal.BasicContext)", True),
        ("self.digits = context.prec", False),
        ("with decimal.localcontext(): decimal.getcontext().prec = 3", False),
    ],
)
def test_lasting_change_of_the_decimal_context_is_a_note(capsys, statement, is_noted):
    line = write_shop(
        f"def f(self):\n import decimal\n context = decimal.getcontext()\n {statement}"
    )
    assert main(["shop.Shop"]) == 0
    notes = capsys.readouterr().err
    assert (
        notes.startswith(f"shop.py:{line}: note: the context of decimal") if is_noted else not notes
    )


def test_secret_that_the_import_draws_is_a_note(capsys):
    line = write_shop("def __init__(self): self.key = os.urandom(8)\nKEY = os.urandom(8)")
    assert main(["shop.Shop"]) == 0
    problem, _ = capsys.readouterr().err.splitlines()
    assert problem.startswith(f"shop.py:{line}: note: this value is the same in every cluster")


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        ("concoord.start_job('q', 't', id=str(now))", "the time or a random value"),
        ("concoord.start_job('q', 't', uuid.uuid4())", "the time or a random value"),
        ("concoord.start_job('q', 't'), concoord.call_later(9, 'f')", "is set by a timer"),
        ("concoord.start_job('q', 't', self.month, delay=now % 60)", None),
    ],
)
def test_job_of_a_timer_that_gets_new_keys_after_a_restore_is_a_note(capsys, statement, reason):
    line = write_shop(
        "def plan(self): concoord.call_at(1, 'f')\n"
        "@concoord.atomic\ndef f(self): self._g()\n"
        "@concoord.atomic\ndef order(self):\n import uuid\n"
        " concoord.start_job('q', 't', uuid.uuid4())\n"
        f"def _g(self):\n import time, uuid\n now = time.time()\n {statement}"
    )
    assert main(["shop.Shop"]) == 0
    notes = capsys.readouterr().err.splitlines()
    if reason is None:
        assert not notes
    else:
        problem, _ = notes
        assert problem.startswith(f"shop.py:{line}: note: after a restore")
        assert problem.endswith(reason)


def test_get_is_a_note_only_where_no_atomic_method_leads(capsys):
    line = write_shop(
        "@concoord.atomic\ndef f(self): self.g(), concoord.call_later(1, 'f')\n"
        "def g(self): concoord.get(Shop).h()\ndef h(self): concoord.get(Shop)\n"
        "def forgotten(self): concoord.get(Shop)"
    )
    assert main(["shop.Shop"]) == 0
    problem, _ = capsys.readouterr().err.splitlines()
    assert problem.startswith(f"shop.py:{line}: note: concoord.get fails in forgotten")


def test_comment_silences_a_note(capsys):
    write_shop("def __concoord_lost__(self, session): pass  # concoord: ignore")
    assert (main(["shop.Shop"]), capsys.readouterr().err) == (0, "")


@pytest.mark.long
def test_our_classes_have_no_notes(capsys, monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES / "box_office")
    names = [
        f"concoord.object.{it.lower()}.{it}"
        for it in ("Schedule", "RateLimiter", "Jobs", "StoredJob", "JobPage")
    ]
    assert (main([*names, "box_office.BoxOffice"]), capsys.readouterr().err) == (0, "")


@pytest.mark.long
def test_standard_library_raises_few_false_alarms():
    assert len(set(STANDARD_CLASSES)) == 30
    found = [(name, each.rule) for name in STANDARD_CLASSES for each in check(load_class(name))]
    assert set(found) >= TRUE_ALARMS
    if sys.version_info >= (3, 15):
        # A second false alarm: from this version on, the check sees that the encoder calls `id`.
        found = [each for each in found if each != ("json.JSONEncoder", "address")]
    assert len([each for each in found if each not in TRUE_ALARMS]) <= 1, found


def test_examples_have_no_findings(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES)
    names = ["Bank", "BinaryTree", "JobManager", "MeshMembership", "NameserverCoord", "Stack"]
    assert main([f"{name.lower()}.{name}" for name in names]) == 0


def test_only_reached_code_of_other_modules_is_checked(capsys):
    Path("taxes.py").write_text(
        "from os import *\nRATE = getenv('RATE')\n"
        "def rate(): return RATE\ndef unused(): return getpid()\n"
        "class Base:\n def where(self): return getcwd()\n"
    )
    Path("shop.py").write_text("import taxes as t\nclass Shop(t.Base):\n def f(self): t.rate()\n")
    assert main(["--json", "shop.Shop"]) == 14
    found = [(each["file"], each["line"]) for each in json.loads(capsys.readouterr().out)]
    assert found == [("taxes.py", 2), ("taxes.py", 6)]


def test_generated_proxy_is_reported_where_a_method_uses_it():
    Path("bankproxy.py").write_text("from concoord import Proxy\nclass Bank(Proxy): pass\n")
    Path("shop.py").write_text("import bankproxy\nclass Shop:\n def f(self): bankproxy.Bank('')\n")
    assert [each[:3] for each in check(load_class("shop.Shop"))] == [("shop.py", 3, "network")]


def test_fault_of_library_base_is_reported_at_the_class():
    Path("shop.py").write_text("import queue\nclass Shop(queue.Queue): pass\n")
    assert [each[:3] for each in check(load_class("shop.Shop"))] == [("shop.py", 2, "pickle")]


def test_constructor_with_effects_is_not_run():
    write_shop("def __init__(self): Path('log').touch()")
    assert main(["shop.Shop"]) == 14
    assert not Path("log").exists()


def test_missing_class_is_an_error(capsys):
    assert main(["shop.Shop"]) == 4
    assert "no module named 'shop'" in capsys.readouterr().err

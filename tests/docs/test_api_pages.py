"""The pages in `docs/reference/api` are generated from docstrings, whose examples all run."""

import doctest
import functools
import importlib
import json
import os
import pydoc
import re
import shutil
import subprocess
import sys
from typing import NamedTuple

import pytest
from support import api_entries, api_examples
from support.api_markdown import Writer, anchor
from support.needs import require
from support.paths import ROOT

import concoord
import concoord.aio.jobs
import concoord.aio.schedule
import concoord.proxy.jobs
import concoord.proxy.schedule
import concoord.testing
from concoord._client.lock_proxy import Holder

pytestmark = pytest.mark.pages

FOLDER = ROOT / "docs/reference/api"
UPDATE = "UPDATE_GOLDENFILES=1 pytest tests/docs/test_api_pages.py"
NOTE = f"<!-- Generated. Edit the docstrings, and run: {UPDATE} -->"

PARTITIONING = "Cluster.partition", "Cluster.heal"
"""The examples of these entries change the packet filter, which needs root."""

SHOP = """\
import concoord


@concoord.atomic
@concoord.recorded
class Account:
    def __init__(self):
        self.balance = 0

    def deposit(self, amount):
        self.balance += amount
        concoord.emit({"deposited": amount})
        return self.balance

    def withdraw(self, amount):
        if amount > self.balance:
            raise ValueError("not enough money")
        self.balance -= amount
        return self.balance


@concoord.atomic
class Order:
    by_customer = concoord.Index("customer", "cents")

    def __init__(self, customer, cents):
        self.customer = customer
        self.cents = cents
"""
OPENING = """\
import asyncio

import concoord
import concoord.aio
import shop
from concoord.testing import LocalJobs, LocalObjects
from shop import Account, Order

db = concoord.open("./data", shop)
"""
DATA = """\
db.get(Order, 1, customer="ada", cents=1200)
db.get(Order, 2, customer="bob", cents=500)
db.get(Order, 3, customer="bob", cents=900)

jobs = db.jobs("billing")


@jobs.task
def invoice(job, customer):
    return f"invoice for {customer}"
"""
OVERVIEW = """\
# Python API

These pages have an entry for each public function, class and exception. `help()` shows the
same text, with the types of the parameters. Most programs begin with
[`concoord.open`](client.md#concoordopen) and [`Session.get`](client.md#sessionget).

| page | contents |
| --- | --- |
{rows}

Each call that reaches the cluster can also raise the errors of the connection, such as
[`UnreachableError`](exception.md#unreachableerror) and
[`CallTimeoutError`](exception.md#calltimeouterror). The entries don't repeat these errors.

## Run the examples

The examples use the classes of this file, `shop.py`:

```python
{shop}```

Each example begins with a new folder `./data`, and with these lines:

```python
{setup}```

An example with the address `127.0.0.1:14000` also needs a cluster, which `concoord dev shop`
starts.
"""


class Page(NamedTuple):
    heading: str
    contents: str
    introduction: str
    names: dict[str, object]


def named(module, names, prefix=""):
    """Return names of a module by their titles. Functions of the package begin with `concoord.`."""
    found = {name: getattr(importlib.import_module(module), name) for name in names.split()}
    return {
        (f"{module}." if name.islower() and not prefix else prefix) + name: value
        for name, value in found.items()
    }


PAGES = {
    "client.md": Page(
        "Sessions and objects",
        "`concoord.open`, `db.get`, searches, transactions, events and the history",
        "A program uses these names to reach its objects. All of them are in the module "
        "`concoord`, except that the stand-ins at the end are in `concoord.standin`.",
        named(
            "concoord",
            """open Session exists create remove fields object_name edit guarded_by events history
            any_of Rows Row FieldsRow ObjectNames Transaction Batch Events Event AsyncEvents History
            HistoryRecord HistoryCaller Duration encode decode""",
        )
        | named("concoord.standin", "Record Row Unreadable", "standin."),
    ),
    "classes.md": Page(
        "Inside your classes",
        "decorators, indexes, timers, and the other functions that methods call",
        "Your classes and their methods use these names of the module `concoord`. Methods can "
        "also call `concoord.exists`, `concoord.create`, `concoord.remove`, `concoord.fields` and "
        "`concoord.object_name`. The examples run their classes in `LocalObjects`, which needs no "
        "file for a class.",
        named(
            "concoord",
            """atomic readonly internal recorded unrecorded migration Index each SortedDict get find
            one count distinct remove_self emit start_job call_later call_at cancel_later log_time
            caller Caller call_when_lost fencing_token wake""",
        ),
    ),
    "proxy.md": Page(
        "Jobs, schedules and rate limits",
        "`Jobs` with its tasks and handles, `Schedule` and `RateLimiter`",
        "Import these classes from `concoord.proxy.jobs`, `concoord.proxy.schedule` and "
        "`concoord.proxy.ratelimiter`. `Jobs`, `Schedule` and `RateLimiter` are in "
        "`concoord.proxy`, too.",
        named("concoord.proxy.jobs", "Jobs Task Handle Job AsyncJob")
        | named("concoord.proxy.schedule", "Schedule Run Rule")
        | named("concoord.proxy.ratelimiter", "RateLimiter"),
    ),
    "connections.md": Page(
        "Proxy classes",
        "the methods that the proxies of locks and containers share, and proxies that connect by "
        "themselves",
        "Each [built-in class](object.md) has a proxy class of the same name in `concoord.proxy`. "
        "The proxy of an object that callers acquire and release is a `Holder`, and every other "
        "proxy is a `Proxy`. The other names on this page are in the module `concoord`.",
        named("concoord", "Proxy")
        | {"Holder": Holder}
        | named(
            "concoord",
            "Party proxy_for ProxyType connect close text batch holders",
        ),
    ),
    "exception.md": Page(
        "Exceptions",
        "the cause of each error, its effect, and the remedy",
        concoord.exception.__doc__,
        named("concoord.exception", " ".join(concoord.exception.__all__)),
    ),
    "aio.md": Page(
        "asyncio",
        "the module `concoord.aio`",
        concoord.aio.__doc__,
        named("concoord.aio", "open Session AwaitedProxy call Proxy Holder Watch proxy_for", "aio.")
        | named("concoord.aio.jobs", "Jobs Task Handle", "aio.")
        | named("concoord.aio.schedule", "Schedule Run", "aio.")
        | named("concoord.aio.ratelimiter", "RateLimiter", "aio."),
    ),
    "testing.md": Page(
        "Testing",
        "the module `concoord.testing`, and the fixtures for pytest",
        concoord.testing.__doc__,
        named("concoord.testing", "LocalObjects LocalJobs Cluster Replica"),
    ),
}
BUILT_IN = Page(
    "Built-in classes",
    "the rules and methods of the locks, queues, maps and counters",
    api_entries.built_in_rules(),
    {},
)


@functools.cache
def entries():
    """Return the entries of each page."""
    names = [item for page in PAGES.values() for item in page.names.items()]
    titles = {value: title for title, value in names if isinstance(value, type)}
    found = {title: api_entries.entry(title, value, titles) for title, value in names}
    for title, entry in found.items():
        if twin := found.get(api_entries.twin_of(title)):
            api_entries.fold_twins(entry, twin)
    return {file: [found[title] for title in page.names] for file, page in PAGES.items()}


def with_members(file):
    return [it for entry in entries()[file] for it in (entry, *entry.members)]


def page_text(writer, page, found):
    blocks = [NOTE, f"# {page.heading}", *writer.docstring(page.introduction.strip())]
    if page is not BUILT_IN:
        blocks.append("The overview has the [setup of the examples](README.md#run-the-examples).")
    writer.linked = set()
    titles = " · ".join(f"[`{it.title}`](#{anchor(it.title)})" for it in found)
    blocks.append(writer.paragraph(titles))
    return "\n\n".join(blocks + [it for entry in found for it in writer.entry(entry)]) + "\n"


def generated_pages():
    homes = {entry.title: file for file in PAGES for entry in with_members(file)}
    texts = {it: page_text(Writer(it, homes), page, entries()[it]) for it, page in PAGES.items()}
    built_in = api_entries.built_in_classes()
    homes |= {entry.title: "object.md" for entry in built_in}
    texts["object.md"] = page_text(Writer("object.md", homes), BUILT_IN, built_in)
    pages = PAGES | {"object.md": BUILT_IN}
    rows = "\n".join(f"| [{it.heading}]({file}) | {it.contents} |" for file, it in pages.items())
    overview = OVERVIEW.format(rows=rows, shop=SHOP, setup=f"{OPENING}\n{DATA}")
    return texts | {"README.md": f"{NOTE}\n\n{overview}"}


def test_pages_have_the_text_of_the_docstrings():
    texts = generated_pages()
    if os.environ.get("UPDATE_GOLDENFILES"):
        for file, text in texts.items():
            (FOLDER / file).write_text(text)
    assert {it.name: it.read_text() for it in FOLDER.iterdir()} == texts, f"run: {UPDATE}"


@pytest.mark.parametrize(
    "module",
    [
        *("concoord", "concoord.exception", "concoord.standin", "concoord.testing", "concoord.aio"),
        *("concoord.proxy.jobs", "concoord.proxy.schedule", "concoord.proxy.ratelimiter"),
        *("concoord.aio.jobs", "concoord.aio.schedule", "concoord.aio.ratelimiter"),
    ],
)
def test_each_public_name_has_an_entry(module):
    documented = [value for page in PAGES.values() for value in page.names.values()]
    module = importlib.import_module(module)
    names = [name for name in module.__all__ if name != "__version__"]
    assert [name for name in names if getattr(module, name) not in documented] == []


def test_entries_of_a_page_have_different_anchors():
    for file in PAGES:
        anchors = [anchor(entry.title) for entry in with_members(file)]
        assert len(anchors) == len(set(anchors)), file


def code_of(doc):
    return "".join(example.source for example in doctest.DocTestParser().get_examples(doc))


def test_each_function_and_class_has_an_example():
    """A member needs an example only if that shows more than the call."""
    assert [it.title for file in PAGES for it in entries()[file] if not code_of(it.doc)] == []


def test_member_for_asyncio_has_an_entry_only_if_it_differs_from_its_twin():
    (jobs,) = (it for it in entries()["aio.md"] if it.title == "aio.Jobs")
    assert [it.title for it in jobs.members] == ["aio.Jobs.run_forever"]
    assert {"`await start`", "`await find`", "`handle`"} <= {*re.findall(r"`.*?`", jobs.doc)}


def test_each_exception_has_an_effect_and_a_remedy():
    for entry in entries()["exception.md"]:
        assert "\n\nEffect: " in entry.doc, entry.title
        # Methods raise these two on purpose.
        assert "\n\nRemedy: " in entry.doc or entry.title.endswith("Return"), entry.title


def test_help_of_the_package_begins_with_open():
    text = pydoc.render_doc(concoord, renderer=pydoc.plaintext)
    assert "concoord - `concoord.open` " in text.partition("DESCRIPTION")[0]


def docstrings_with_examples():
    docs = {entry.title: entry.doc for file in PAGES for entry in with_members(file)}
    docs |= {file: page.introduction for file, page in PAGES.items()}
    docs["concoord"] = concoord.__doc__
    return {title: doc for title, doc in docs.items() if code_of(doc)}


def test_no_example_is_skipped():
    assert [title for title, doc in docstrings_with_examples().items() if "+SKIP" in doc] == []


@pytest.mark.cluster
def test_examples_print_what_they_show(tmp_path):
    docs = docstrings_with_examples()
    run_examples({title: docs[title] for title in docs if title not in PARTITIONING}, tmp_path)


@pytest.mark.cluster
def test_examples_with_a_partition_print_what_they_show(tmp_path):
    require("root", "nft")
    docs = docstrings_with_examples()
    run_examples({title: docs[title] for title in PARTITIONING}, tmp_path)


def run_examples(docs, tmp_path):
    examples = {"opening": OPENING, "data": DATA, "docstrings": docs}
    (tmp_path / "examples.json").write_text(json.dumps(examples))
    (tmp_path / "shop.py").write_text(SHOP)
    program = shutil.copy(api_examples.__file__, tmp_path)
    done = subprocess.run(
        [sys.executable, program], cwd=tmp_path, stdin=subprocess.DEVNULL, check=False
    )
    assert done.returncode == 0

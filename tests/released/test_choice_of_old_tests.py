"""Tests the code that chooses which tests of an old release run against this build.

An old test is left out if it needs a private name, if it is excluded, or if a later release has the
same test.
"""

from textwrap import dedent
from types import SimpleNamespace

import pytest
from long.released.old_suites import old_conftest, python_definitions, rust_definitions
from long.released.old_suites.exclusions import FILE, Exclusions
from long.released.old_suites.tree import RELEASES
from long.released.old_suites.verdict import Outcome, check

HELPERS = """
    from concoord._concoord import sort_key

    def private():
        return sort_key(1)

    def public():
        return 1

    class Hosted:
        def method(self):
            return private()
"""

CONFTEST = """
    import pytest
    from helpers import private, public

    @pytest.fixture
    def worker():
        return private()

    @pytest.fixture
    def loaded(worker): ...

    @pytest.fixture
    def cluster():
        return public()
"""

LIBRARY = """
pub use node::Node;
#[doc(hidden)]
pub use {config::Config, run::run};
#[doc(hidden)]
pub mod runtime;
"""

RUST_HELPERS = """//! Helpers.

use concoord::Client;
use concoord_protocol::{call::Call, limits};

pub(crate) struct Raw;

impl Raw {
    fn send(call: Call) {}
}

/// Uses no `concoord_protocol::call::Call`.
pub(crate) fn connect() -> Client {
    let _ = ('{', "concoord_core::Replica }", r#"
}"#);
}
"""


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(dedent(text))


def python_suite(root, source, helpers=HELPERS, conftest=CONFTEST):
    files = {"test_a.py": source, "helpers.py": helpers, "conftest.py": conftest}
    write(root / "tests", files)
    return python_definitions.read(root)


def rust_suite(root, imports, body):
    test = f"{imports}\n\n#[test]\nfn a() {{\n    {body}\n}}\n"
    write(root / "crates/concoord-cli/tests/it", {"a.rs": test, "helpers.rs": RUST_HELPERS})
    write(root / "crates", {"concoord/src/lib.rs": "", "concoord-server/src/lib.rs": LIBRARY})
    return rust_definitions.read(root)


@pytest.mark.parametrize(
    "source",
    [
        "from concoord._host import rules\ndef test_a(): rules",
        "from concoord import _waits as waits\ndef test_a(): waits",
        "import concoord\ndef test_a(): concoord._host",
        "def test_a():\n    import concoord._host.worker",
        "def test_a(proxy): proxy._client",
        "def test_a(monkeypatch, proxy): monkeypatch.setattr(proxy, '_client', None)",
        "def test_a(): run('-m', 'concoord._host.worker')",
        "SCRIPT = 'from concoord import Session, _waits'\ndef test_a(): SCRIPT",
        "from helpers import private\ndef test_a(): private()",
        "import helpers\ndef test_a(): helpers.private()",
        "import helpers\ndef test_a(): vars(helpers)",
        "def test_a(cluster): cluster.start('helpers.Hosted')",
        "def test_a(loaded): ...",
        "@pytest.mark.usefixtures('worker')\ndef test_a(): ...",
        "from helpers import private\n@pytest.mark.skipif(private())\ndef test_a(): ...",
        "from helpers import private\npytestmark = private()\ndef test_a(): ...",
        "from helpers import private\nprivate()\ndef test_a(): ...",
        "@pytest.fixture(autouse=True)\ndef always(worker): ...\ndef test_a(): ...",
    ],
)
def test_python_test_that_needs_a_private_name_is_private(source, tmp_path):
    assert list(python_suite(tmp_path, source).private_tests()) == ["tests/test_a.py::test_a"]


@pytest.mark.parametrize(
    "source",
    [
        "import concoord\nimport concoord._host\ndef test_a(): concoord.connect, concoord.__file__",
        "from helpers import private, public\ndef test_a(): public()",
        "import helpers\ndef test_a(cluster): helpers.public()",
        "from helpers import private\ndef test_a():\n    private = 1\n    return private",
        "import os\ndef test_a(row): os._exit, row._replace()",
        "class Own:\n    def _step(self): self._any\ndef test_a(): Own()._step()",
        "def test_a(): '_concoord._tcp.example.com', 'from concoord._main import main'",
        "@pytest.fixture\ndef worker(): ...\ndef test_a(worker): ...",
        "@pytest.mark.parametrize('worker', [1])\ndef test_a(worker): ...",
    ],
)
def test_other_python_test_is_public(source, tmp_path):
    assert python_suite(tmp_path, source).public_tests() == ["tests/test_a.py::test_a"]


def test_private_definitions_go_and_the_others_keep_their_text_and_their_lines(tmp_path):
    source = """\
        from helpers import (
            private,
            public,
        )
        @decorated
        def test_a():
            private()
        def test_b():
            public()  # stays
    """
    python_suite(tmp_path, source).drop_private()
    left = ["from helpers import public;", *[""] * 6, "def test_b():", "    public()  # stays"]
    assert (tmp_path / "tests/test_a.py").read_text().splitlines() == left
    assert (tmp_path / "tests/helpers.py").read_text().strip() == "def public():\n    return 1"


@pytest.mark.parametrize(
    ("imports", "body", "is_private"),
    [
        ("", "concoord_core::Replica::new();", True),
        ("use concoord_protocol::limits::{self, MAX as MOST};", "f(0..MOST);", True),
        ("use concoord_protocol::limits::MAX;", 'format!("{MAX}");', True),
        ("use concoord_server::{Config, Node};", "Config::new();", True),
        ("", "concoord_server::runtime::start();", True),
        ("use crate::helpers::Raw;", "Raw::new();", True),
        ("", "super::helpers::Raw::new();", True),
        ("use concoord_server::{Config, Node};", "Node::new().Config;", False),
        ("use crate::helpers::{Raw, connect};", "connect();", False),
        ("use concoord_test::until;", "until(concoord_etcd::api::Put);", False),
    ],
)
def test_rust_test_is_private_if_it_needs_a_private_path(imports, body, is_private, tmp_path):
    suite = rust_suite(tmp_path, imports, body)
    found = list(suite.private_tests()) if is_private else suite.public_tests()
    assert found == ["concoord-cli/a.rs::a"]


def test_private_type_goes_with_its_methods_and_its_imports(tmp_path):
    rust_suite(tmp_path, "use crate::helpers::{Raw, connect};", "connect();").drop_private()
    folder = tmp_path / "crates/concoord-cli/tests/it"
    assert (folder / "a.rs").read_text().startswith("use crate::helpers::connect as connect;\n")
    left = (folder / "helpers.rs").read_text()
    assert left.endswith(RUST_HELPERS[RUST_HELPERS.index("/// Uses") :])
    assert left.partition("/// Uses")[0].split() == ["//!", "Helpers.", "use", "concoord::Client;"]


SAME = "from helpers import public\ndef test_a(cluster): public()"


@pytest.mark.parametrize(
    ("source", "later", "is_repeated"),
    [
        (SAME, {}, True),
        (SAME, {"source": f"{SAME}\ndef test_b(): ..."}, True),
        (SAME, {"conftest": CONFTEST.replace("return public()", "return 2")}, True),
        (SAME, {"source": f"{SAME} == 1"}, False),
        (SAME, {"source": f"pytestmark = pytest.mark.long\n{SAME}"}, False),
        (SAME, {"helpers": HELPERS.replace("return 1", "return 2")}, False),
        ("PAGE = Path(__file__)\ndef test_a(): PAGE", {}, False),
    ],
)
def test_test_is_repeated_if_it_and_its_helpers_are_the_same(source, later, is_repeated, tmp_path):
    old = python_suite(tmp_path / "old", source)
    new = python_suite(tmp_path / "new", **{"source": source, **later})
    assert bool(old.repeated_in(new, new.public_tests())) == is_repeated
    assert not old.repeated_in(new, [])


@pytest.mark.parametrize(
    ("tests", "ended", "message"),
    [
        ([], {}, "no test"),
        (["a", "b"], {"a": Outcome.PASSED}, "fail:\nb"),
        (["a", "b"], {"a": Outcome.PASSED, "b": Outcome.SKIPPED}, "too many"),
    ],
)
def test_run_that_omits_tests_fails(tests, ended, message):
    with pytest.raises(AssertionError, match=message):
        check(SimpleNamespace(run=lambda *_: (ended, "")), tests)


def test_exclusion_that_matches_nothing_fails():
    text, tests = "2.0 private: a reason\n    test_a.py::test_gone", ["tests/test_a.py::test_here"]
    assert Exclusions.parse(text, "2.1").remaining(tests, ".py") == tests
    with pytest.raises(AssertionError, match="matches nothing"):
        Exclusions.parse(text, "2.0").remaining(tests, ".py")


def test_exclusion_of_a_case_keeps_the_other_cases(monkeypatch):
    test = "tests/test_a.py::test_it"
    exclusions = Exclusions.parse("2.0 corrected: a reason\n    test_a.py::test_it[a?b]", "2.0")
    assert exclusions.remaining([test], ".py") == [test]
    monkeypatch.setenv("OLD_SUITE_EXCLUDED_CASES", " ".join(exclusions.cases))
    items = [
        SimpleNamespace(nodeid=f"{test}[{it}]", callspec=SimpleNamespace(id=it))
        for it in ("a b", "c")
    ]
    old_conftest.pytest_collection_modifyitems(items)
    assert [it.callspec.id for it in items] == ["c"]
    with pytest.raises(AssertionError, match="matches nothing"):
        old_conftest.pytest_collection_modifyitems(items)


@pytest.mark.parametrize("line", ["test_a.py", "test_a.py: old -> new"])
def test_exclusion_names_only_tests(line):
    with pytest.raises(AssertionError, match="no test"):
        Exclusions.parse(f"2.0 private: a reason\n    {line}", "2.0")


@pytest.mark.parametrize("release", RELEASES)
def test_list_of_exclusions_is_well_formed(release):
    assert "tidy.rs::*" in Exclusions.parse(FILE.read_text(), release).patterns

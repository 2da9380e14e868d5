"""The tests and examples of releases 2.0 and 2.1 pass with this build, but for `exclusions.txt`.

`-k` selects a release and a language, and `OLD_TESTS` some of their tests:

    OLD_TESTS='test_gateway.py::* *::test_run_forever*' pytest -m long FILE -k 'python and 2.0'

The output of the old tests is in `target/released/tests-RELEASE/log`.
"""

import filecmp
import os
import re
import shutil
from types import SimpleNamespace

import pytest
from long.released.old_suites.exclusions import FILE, Exclusions, matching
from long.released.old_suites.python_suite import PACKAGE, PythonSuite
from long.released.old_suites.rust_build import BUILD, compile_program, library_options
from long.released.old_suites.rust_suite import RustSuite
from long.released.old_suites.tree import RELEASES, Tree
from long.released.old_suites.verdict import Outcome, check

from concoord.testing import Cluster

pytestmark = [pytest.mark.long, pytest.mark.timeout(7200)]

TESTS_MIN = {"2.0": {".py": 310, ".rs": 160}, "2.1": {".py": 1080, ".rs": 215}}
"""How many tests must remain after the exclusions."""


@pytest.fixture(scope="module", params=RELEASES)
def tree(request, first_in_path):
    # This also brings the build up to date.
    library_options()
    is_installed = filecmp.cmp(BUILD / "lib_concoord.so", PACKAGE / "_concoord.abi3.so")
    assert is_installed, "the Python package has another build: run `scripts/test build`"
    tree = Tree(request.param, os.environ["PATH"].replace(f"{first_in_path}:", ""))
    exclusions(tree).change_files(tree.folder)
    return tree


@pytest.fixture
def package(tmp_path):
    """A copy of the Python package."""
    ignored = shutil.ignore_patterns("__pycache__", "*.so")
    copy = shutil.copytree(PACKAGE, tmp_path / "concoord", ignore=ignored)
    (copy / "_concoord.abi3.so").symlink_to(PACKAGE / "_concoord.abi3.so")
    return copy


def exclusions(tree):
    return Exclusions.parse(FILE.read_text(), tree.release)


def check_all(tree, suite, suffix):
    tests = exclusions(tree).remaining(suite.tests(), suffix)
    assert len(tests) >= TESTS_MIN[tree.release][suffix]
    check(suite, matching(tests, os.environ.get("OLD_TESTS", "*").split()))


def test_python_tests_pass(tree):
    if (tree.folder / "examples/cart").exists():
        compile_program(tree, "examples/cart/src/main.rs", "cart")
    check_all(tree, PythonSuite(tree), ".py")


def test_rust_tests_pass(tree):
    check_all(tree, RustSuite(tree), ".rs")


def test_example_classes_work_with_their_old_source(tree, package):
    for example in tree.folder.glob("examples/*.py"):
        shutil.copy(example, package / "object")
    suite = PythonSuite(tree, package)
    check(suite, suite.tests("test_examples.py"), processes=1)


def test_examples_of_the_crates_work(tree):
    counter = compile_program(tree, "crates/concoord/examples/counter.rs", "counter")
    with Cluster(1) as cluster:
        assert tree.output(counter, cluster.address) == "2\n"
    comments = [
        line
        for crate in ("concoord", "concoord-server")
        for file in sorted(tree.folder.glob(f"crates/{crate}/src/**/*.rs"))
        for line in re.findall(r"^ *//[/!] ?(.*\n)", file.read_text(), re.MULTILINE)
    ]
    blocks = re.findall(r"^```.*?^```\n", "".join(comments), re.MULTILINE | re.DOTALL)
    (tree.folder / "comments.md").write_text("\n".join(blocks))
    output = tree.output(*tree.isolated, "rustdoc", "--test", "comments.md", *library_options())
    assert re.search(r"ok\. [1-9]\d* passed", output), output


PLANTED = {
    # The client ignores CONCOORD_COMPAT.
    "2.0": (
        ("_compat.py", "cls(compat_release())", "cls.V2_1"),
        "test_schedule.py::test_run_forever_retries_a_failed_job_and_ends_with_the_proxy",
    ),
    # The worker no longer decodes Base64.
    "2.1": (
        ("_json/shape.py", "base64.b64decode(text, validate=True)", "text.encode()"),
        "test_json_types.py::test_plain_json_becomes_the_type_and_returns_as_the_schema_says",
    ),
}


def test_planted_change_of_behaviour_is_found(tree, package):
    (file, old, new), test = PLANTED[tree.release]
    suite, tests = PythonSuite(tree, package), [f"crates/concoord-python/tests/{test}"]
    assert not matching(tests, exclusions(tree).tests)
    check(suite, tests, processes=1)
    (package / file).write_text((package / file).read_text().replace(old, new))
    with pytest.raises(AssertionError, match=f"(?s)E +(AssertionError: )?assert .*fail:.*{test}"):
        check(suite, tests, processes=1)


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


@pytest.mark.parametrize("line", ["gone.py", "test_a.py::test_gone", "test_a.py: gone -> new"])
def test_exclusion_that_matches_nothing_fails(line, tmp_path):
    file = tmp_path / "crates/a/tests/test_a.py"
    file.parent.mkdir(parents=True)
    file.write_text("def test_here(): ...")

    def apply(found):
        found.change_files(tmp_path)
        return found.remaining([f"{file}::test_here"], ".py")

    text = f"2.0 private: a reason\n    {line}"
    assert apply(Exclusions.parse(text, "2.1"))
    with pytest.raises(AssertionError, match="matches nothing"):
        apply(Exclusions.parse(text, "2.0"))

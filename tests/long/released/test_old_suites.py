"""The public tests and the examples of the old releases pass with this build.

`old_suites/definitions.py` has the rule that drops private tests, and `exclusions.txt` the other
exceptions. `-k` selects a release and a language, and `OLD_TESTS` some of their tests:

    OLD_TESTS='test_gateway.py::* *::test_run_forever*' pytest -m long FILE -k 'python and 2.0'

Without `OLD_TESTS`, a test of 2.1 or 2.2 does not run if the next release has the same one.

The folder `target/released/tests-RELEASE` has the output of the old tests in `log`, and the tests
that did not run in `omitted.py.txt` and `omitted.rs.txt`.
"""

import filecmp
import os
import re
import shutil

import pytest
from long.released.old_suites.exclusions import FILE, Exclusions, matching
from long.released.old_suites.python_suite import PACKAGE, PythonSuite
from long.released.old_suites.rust_build import BUILD, compile_program, library_options
from long.released.old_suites.rust_suite import RustSuite
from long.released.old_suites.tree import READERS, RELEASES, Tree, extract
from long.released.old_suites.verdict import check

from concoord.testing import Cluster

pytestmark = [pytest.mark.long, pytest.mark.timeout(7200)]

TESTS_MIN = {
    "2.0": {".py": 315, ".rs": 105},
    "2.1": {".py": 760, ".rs": 165},
    "2.2": {".py": 870, ".rs": 160},
    "2.3": {".py": 1200, ".rs": 160},
}
"""How many tests must remain after the rule and the exclusions."""

SUCCESSORS = {"2.1": "2.2", "2.2": "2.3"}
"""A test that the successor has, too, runs only there."""


@pytest.fixture(scope="module", params=RELEASES)
def tree(request, first_in_path):
    # This also brings the build up to date.
    library_options()
    is_installed = filecmp.cmp(BUILD / "lib_concoord.so", PACKAGE / "_concoord.abi3.so")
    assert is_installed, "the Python package has another build: run `scripts/test build`"
    return Tree(request.param, os.environ["PATH"].replace(f"{first_in_path}:", ""))


@pytest.fixture
def package(tmp_path):
    """A copy of the Python package."""
    ignored = shutil.ignore_patterns("__pycache__", "*.so")
    copy = shutil.copytree(PACKAGE, tmp_path / "concoord", ignore=ignored)
    (copy / "_concoord.abi3.so").symlink_to(PACKAGE / "_concoord.abi3.so")
    return copy


def exclusions(release):
    return Exclusions.parse(FILE.read_text(), release)


def repeated_in_successor(tree, suffix):
    successor = SUCCESSORS.get(tree.release)
    if not successor:
        return set()
    extract(successor, tree.folder.with_name("successor"))
    later = READERS[suffix](tree.folder.with_name("successor"))
    running = exclusions(successor).remaining(later.public_tests(), suffix)
    return tree.definitions[suffix].repeated_in(later, running)


def check_all(tree, suite, suffix):
    listed = suite.tests()
    private = tree.definitions[suffix].private_tests()
    assert not private.keys() & listed
    tests = exclusions(tree.release).remaining(listed, suffix)
    assert len(tests) >= TESTS_MIN[tree.release][suffix]
    repeated = repeated_in_successor(tree, suffix).intersection(tests)

    omitted = {test: f"uses {name}" for test, name in private.items()}
    omitted |= dict.fromkeys(set(listed) - set(tests), "is excluded")
    omitted |= dict.fromkeys(repeated, "runs with the next release")
    lines = [f"{test} {reason}\n" for test, reason in sorted(omitted.items())]
    (tree.folder / f"omitted{suffix}.txt").write_text("".join(lines))

    if patterns := os.environ.get("OLD_TESTS", "").split():
        check(suite, matching(tests, patterns))
    else:
        check(suite, [it for it in tests if it not in repeated])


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
        ("cls(compat_release())", "cls.LATEST"),
        "test_schedule.py::test_run_forever_retries_a_failed_job_and_ends_with_the_proxy",
    ),
    # The worker no longer decodes Base64.
    **dict.fromkeys(
        ["2.1", "2.2", "2.3"],
        (
            ("base64.b64decode(text, validate=True)", "text.encode()"),
            "test_json_types.py::test_plain_json_becomes_the_type_and_returns_as_the_schema_says",
        ),
    ),
}


def test_planted_change_of_behaviour_is_found(tree, package):
    (old, new), test = PLANTED[tree.release]
    (file,) = (it for it in package.rglob("*.py") if old in it.read_text())
    suite = PythonSuite(tree, package)
    tests = matching(tree.definitions[".py"].public_tests(), [test])
    assert not matching(tests, exclusions(tree.release).patterns)
    check(suite, tests, processes=1)
    file.write_text(file.read_text().replace(old, new))
    with pytest.raises(AssertionError, match=f"(?s)E +(AssertionError: )?assert .*fail:.*{test}"):
        check(suite, tests, processes=1)

"""Each name that the manual of 2.4 showed is in the reference, or the changelog says it is gone."""

import re
import tomllib
from collections import defaultdict

import pytest
from support.paths import ROOT

pytestmark = pytest.mark.pages

NAMES = tomllib.loads((ROOT / "tests/released/manual_2_4_names.toml").read_text())

GONE = {"AsyncProxy", "BatchProxy", "CONCOORD_COMPAT", "strict_steps"}
"""Names that no longer exist, with all their members."""

GONE_OPTIONS = {"concoord object": {"-p", "--proxytype"}}

REFERRAL = re.compile(r"(?:Derived from:\*\*|The parameters[\w ]* are those of)\s+\[`([\w.]+)`\]")
"""With these words, an entry takes over the members or the parameters of another entry."""


def read(pattern: str) -> str:
    return "\n".join(page.read_text() for page in sorted(ROOT.glob(pattern)))


def entries(pattern: str) -> dict[str, str]:
    """Return the text below each heading of these pages."""
    found = re.findall(r"^##+ `?(.*?)`?\n(.*?)(?=^#+ |\Z)", read(pattern), re.DOTALL | re.MULTILINE)
    texts = defaultdict(str)
    for heading, text in found:
        texts[heading] += text  # two classes are called `Event`
    return dict(texts)


def shows(text: str, name: str) -> bool:
    return bool(re.search(rf"(?<![\w-]){re.escape(name)}(?:(?<==)|(?![\w-]))", text))


def test_python_names_and_their_keywords_are_in_their_entries() -> None:
    api = entries("docs/reference/api/*.md")

    def text_of(name: str) -> str:
        text = api.get(name, "")
        return text + "".join(map(text_of, REFERRAL.findall(text)))

    missing = []
    for name, keywords in NAMES["python"].items():
        owner, _, member = name.rpartition(".")
        if name in GONE or owner in GONE:
            continue
        # The entry of a class lists the members that have no entry.
        if name not in api and not shows(text_of(owner), member):
            missing.append(name)
            continue
        text = text_of(name) or text_of(owner)
        missing += [f"{name}({it}=)" for it in keywords if it not in GONE and not shows(text, it)]
    assert not missing


def test_commands_and_their_options_are_in_their_entries() -> None:
    cli = entries("docs/reference/cli.md")
    missing = []
    for command, options in NAMES["commands"].items():
        kept = set(options) - GONE_OPTIONS.get(command, set())
        missing += [f"{command} {it}" for it in kept if not shows(cli[command], it)]
    assert not missing


def test_other_names_are_in_the_reference() -> None:
    reference = read("docs/reference/**/*.md") + read("crates/concoord-gateway/src/openapi.json")
    names = {name for kind in NAMES["words"].values() for name in kind}
    assert not sorted(name for name in names - GONE if not shows(reference, name))


def test_names_that_are_gone_are_in_the_changelog() -> None:
    changelog = read("CHANGELOG.md").partition("\n## 2.4.0")[0]
    names = GONE.union(GONE_OPTIONS, *GONE_OPTIONS.values())
    assert not [name for name in names if not shows(changelog, name)]

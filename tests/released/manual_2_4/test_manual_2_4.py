"""The examples of the manual of release 2.4 run against this build."""

from pathlib import Path

import manual_runner
import pytest

EXAMPLES = Path(__file__).with_name("examples")


def case(file: Path):
    name = file.relative_to(EXAMPLES).with_suffix("").as_posix()
    marks = [pytest.mark.long, pytest.mark.timeout(900)] if name.startswith("long/") else []
    return pytest.param(file, id=name, marks=marks)


@pytest.mark.cluster
@pytest.mark.parametrize("file", [case(it) for it in sorted(EXAMPLES.rglob("*.example"))])
def test_example_prints_what_it_shows(file: Path, tmp_path: Path) -> None:
    manual_runner.run(file.read_text(), tmp_path)

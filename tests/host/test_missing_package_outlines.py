"""Code of an earlier release that imports a package needs a renewal, which adds its outlines."""

import subprocess
import sys

import pytest

from concoord._base.code_notes import INDEX_ENTRIES, PACKAGE_OUTLINES

LOAD = """
from concoord._host.code.classes import Classes
from concoord._host.host import Host
loaded = Host(Classes(), is_renewing={is_renewing}).load(["shop.Cart"], {sources!r}, "")
print(loaded.needs_renewal, *loaded[2])
"""


@pytest.mark.parametrize(
    ("imported", "is_renewing", "needs_renewal"),
    [("attrs", False, True), ("json", False, False), ("attrs", True, False)],
)
def test_renewal_adds_the_outlines_of_packages(tmp_path, imported, is_renewing, needs_renewal):
    sources = {"shop.py": f"import {imported}\nclass Cart:\n    def add(self): pass\n".encode()}
    program = LOAD.format(is_renewing=is_renewing, sources=sources)
    output = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True)
    answer, *files = output.split()
    assert answer == str(needs_renewal)
    assert (INDEX_ENTRIES in files) == (PACKAGE_OUTLINES in files) == is_renewing


def test_code_with_a_default_needs_a_renewal_for_sql(tmp_path):
    sources = {"shop.py": b"class Cart:\n    status = 'open'\n    def add(self): pass\n"}
    program = LOAD.format(is_renewing=False, sources=sources)
    output = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True)
    assert output.split()[0] == "True"

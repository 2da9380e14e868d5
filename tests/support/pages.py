"""Reads the documentation, so that tests run what it shows."""

import re

from support.paths import ROOT


def blocks(page: str, language: str) -> list[str]:
    """Return the code blocks of a page."""
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)

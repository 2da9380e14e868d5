"""Writes entries of the API reference as Markdown.

A docstring consists of paragraphs, lists, examples that begin with `>>>`, and the sections `Args:`,
`Returns:` and `Raises:`. An exception has paragraphs that begin with `Effect:` and `Remedy:`. A
name in backticks becomes a link if the reference has an entry with that title.
"""

from __future__ import annotations

import re
import textwrap
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from support.api_entries import Entry

WIDTH = 120
SIGNATURE_WIDTH = 88
LISTS = {"Args:": "Parameters", "Raises:": "Errors"}


def anchor(title: str) -> str:
    return title.lower().replace(".", "")


class Writer:
    """Writes the parts of one page. `homes` has the page of each title."""

    def __init__(self, page: str, homes: dict[str, str]) -> None:
        self.page = page
        self.homes = homes
        self.linked: set[str] = set()

    def entry(self, entry: Entry, level: int = 2) -> list[str]:
        self.linked = {entry.title}
        blocks = [f"{'#' * level} `{entry.title}`"]
        if entry.signature:
            blocks.append(f"```py\n{signature(entry.signature)}\n```")
        blocks += self.docstring(entry.doc)
        if entry.bases:
            self.linked -= set(entry.bases)
            names = ", ".join(f"`{it}`" for it in entry.bases)
            blocks.append(self.paragraph(f"**Derived from:** {names}."))
        if entry.attributes:
            has_methods = any("(" in name for name in entry.attributes)
            blocks.append("**Methods**" if has_methods else "**Attributes**")
            items = [f"`{name}`: {doc}" for name, doc in entry.attributes.items()]
            blocks.append(self.items(items))
        return blocks + [it for member in entry.members for it in self.entry(member, level + 1)]

    def docstring(self, doc: str) -> list[str]:
        blocks = []
        for block in doc.split("\n\n"):
            head, _, rest = block.partition("\n")
            if block.startswith(">>>"):
                blocks.append(f"```pycon\n{block}\n```")
            elif head in LISTS:
                items = re.split(r"\n(?=\S)", textwrap.dedent(rest))
                items = [re.sub(r"^(\S+):", r"`\1`:", it) for it in items]
                blocks += [f"**{LISTS[head]}**", self.items(items)]
            elif head == "Returns:":
                blocks.append(self.paragraph(f"**Result:** {rest}"))
            elif block.startswith("- "):
                blocks.append(self.items(block[2:].split("\n- ")))
            else:
                text = re.sub(r"^(Constructor|Effect|Remedy):", r"**\1:**", block)
                blocks.append(self.paragraph(text))
        return blocks

    def items(self, items: list[str]) -> str:
        return "\n".join(self.paragraph(it, "- ", "  ") for it in items)

    def paragraph(self, text: str, first: str = "", further: str = "") -> str:
        # Break no line inside of code, or before a word that could begin a list.
        text = re.sub(r"(?<!\[)`([^`]*)`|\[.*?\]\(.*?\)", self.code, " ".join(text.split()))
        text = re.sub(r" (?=[-+*>#] |\d+\.)", "\0", text)
        lines = textwrap.wrap(
            text,
            WIDTH,
            initial_indent=first,
            subsequent_indent=further,
            break_long_words=False,
            break_on_hyphens=False,
        )
        return "\n".join(lines).replace("\0", " ")

    def code(self, match: re.Match[str]) -> str:
        """Link the first mention of a title in an entry."""
        title = match[1]
        if title not in self.homes or title in self.linked:
            return match[0].replace(" ", "\0")
        self.linked.add(title)
        page = "" if self.homes[title] == self.page else self.homes[title]
        return f"[`{title}`]({page}#{anchor(title)})"


def signature(text: str) -> str:
    if len(text) <= SIGNATURE_WIDTH:
        return text
    name, _, parameters = text[:-1].partition("(")
    return f"{name}(\n{textwrap.indent(textwrap.fill(parameters, SIGNATURE_WIDTH - 4), '    ')}\n)"

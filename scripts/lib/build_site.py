"""Copies the pages into one folder, and runs Zensical on it.

The pages are written for GitHub. The copies have the same paths, and differ only in links to
source files and in the indentation of lists.
"""

import contextlib
import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

CONFIG = tomllib.loads(Path("zensical.toml").read_text())["project"]
COPIES = Path(CONFIG["docs_dir"])
# The address of the repository on a forge. Without one, links to source files become plain text.
REPOSITORY = os.environ.get("SITE_REPOSITORY")
ZENSICAL = [sys.executable, "-m", "zensical"]
FENCE = r"^```(?s:.*?)^```$"
CODE = r"`[^`\n]*`"
LINK = rf"\[(?P<text>(?:{CODE}|[^][`])*)\]\((?P<path>[^):#]+)(?P<anchor>#[^)]*)?\)"


def main() -> int:
    """Build the site, or serve it and copy changed pages each second."""
    copy_files()
    if sys.argv[1:2] != ["serve"]:
        return subprocess.call([*ZENSICAL, "build", "--clean", "--strict", *sys.argv[1:]])
    with subprocess.Popen([*ZENSICAL, *sys.argv[1:]]) as server:
        try:
            while server.poll() is None:
                copy_files()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    server.wait(1)
        except KeyboardInterrupt:
            return 0
        finally:
            server.terminate()
    return server.returncode


def copy_files() -> None:
    """Write the copies that have changed, and delete those without an original."""
    pages = [*Path().glob("*.md"), *Path("docs").rglob("*.md"), *Path("examples").rglob("*.md")]
    pages = sorted(page for page in pages if "node_modules" not in page.parts)
    listed = {page for pattern in patterns(CONFIG["nav"]) for page in Path().glob(pattern)}
    if missing := [str(page) for page in pages if page not in listed]:
        sys.exit(f"add these pages to `nav` in zensical.toml: {', '.join(missing)}")
    assets = [*Path("docs/images").iterdir(), CONFIG["theme"]["logo"], *CONFIG["extra_css"]]
    copies = {COPIES / asset: Path(asset).read_bytes() for asset in assets}
    copies |= {COPIES / page: convert(page, pages).encode() for page in pages}
    for old in list(COPIES.rglob("*")):
        if old.is_file() and old not in copies:
            old.unlink()
    for copy, content in copies.items():
        if not copy.exists() or copy.read_bytes() != content:
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(content)


def patterns(nav: str | list | dict) -> list[str]:
    """Return the paths and patterns in the navigation."""
    if isinstance(nav, str):
        return [nav]
    items = nav.values() if isinstance(nav, dict) else nav
    return [pattern for item in items for pattern in patterns(item)]


def convert(page: Path, pages: list[Path]) -> str:
    """Return the text of a page for the site."""

    def link(match: re.Match[str]) -> str:
        text, path, anchor = match["text"], match["path"], match["anchor"] or ""
        if not path:
            return match[0]
        target = Path(os.path.normpath(page.parent / path))
        if target in pages or target.is_relative_to("docs/images"):
            return match[0]
        if not target.exists():
            sys.exit(f"{page}: the link to {path} is broken")
        # A link to a folder of pages leads to the first one.
        if inside := [other.name for other in pages if other.parent == target]:
            return f"[{text}]({Path(path, inside[0])}{anchor})"
        if not REPOSITORY:
            return text if str(target) in text else f"{text} (`{target}`)"
        kind = "tree" if target.is_dir() else "blob"
        return f"[{text}]({REPOSITORY}/{kind}/main/{target}{anchor})"

    def item(match: re.Match[str]) -> str:
        if not match[1]:
            return match[0]
        # Python-Markdown needs four spaces before the blocks of an item, and an empty line after.
        text = re.sub(rf"(?m)^ {{{len(match[1])}}}", "    ", match[0])
        return f"{text}\n" if "\n\n" in text else text

    text = page.read_text()
    # Zensical does not check HTML.
    for image in re.findall(r'<img src="([^":]+)"', text):
        if not (page.parent / image).exists():
            sys.exit(f"{page}: the image {image} is missing")
    # Each first alternative skips code.
    text = re.sub(rf"(?m){FENCE}|{CODE}|{LINK}", link, text)
    return re.sub(rf"(?m){FENCE}|^(- |\d+\. ).*(?:\n+  .*)*", item, text)


if __name__ == "__main__":
    sys.exit(main())

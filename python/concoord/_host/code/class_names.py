"""Reads the names of classes that users type, for all commands, and explains wrong ones.

Clients, tokens and stored data name a class as programs import it. A path does not determine that
name, so it is not accepted. The error has the name that is most likely meant.
"""

from __future__ import annotations

import keyword
import os
import re
from pathlib import Path

from concoord._base.ready_made import READY_MADE


def is_class_name(text: str) -> bool:
    """Return whether a text has the form `module.Class`, as an import statement needs it."""
    parts = text.split(".")
    return len(parts) > 1 and parts[-1] != "py" and all(map(_is_name, parts))


def is_dotted_name(text: str) -> bool:
    """Return whether `importlib` can find a class by this name, as it can `my-shop.Shop`."""
    return bool(re.fullmatch(r"\w[\w -]*(\.\w[\w -]*)*\.(?!py$)\w+", text))


def class_name_error(text: str) -> str:
    """Return the error for a text that is not the name of a class."""
    module, name, folder = split(text)
    start = f"{text!r} is not the name of a class"
    wrong = next((part for part in module.split(".") if not _is_name(part)), "")
    if re.fullmatch(r"[\w -]+", wrong):
        better = re.sub(r"\W", "_", wrong).lstrip("0123456789_")
        example = f", for example to {better}" if _is_name(better) else ""
        return f"{start}: programs can't import {wrong!r}. Rename that file or folder{example}"
    if not name and not is_class_name(f"{module}.Class"):
        return f"{start}: write it as module.Class"
    if text in READY_MADE:
        meant = [*classes_named(text), f"concoord.object.{text.lower()}.{text}"]
    elif text.isidentifier():
        meant = classes_named(text)
    else:
        meant = list(filter(is_class_name, [f"{module}.{name or 'Class'}"]))
    return f"{start}: write it as module.Class{advice(meant, folder)}"


def split(text: str) -> tuple[str, str, Path | None]:
    """Return the module and the name in it that a text such as `./shop.py:Shop` means.

    The name may be empty. Also return the folder to import the module from, unless it is the
    current one.
    """
    text = text.strip().strip("'\"").removesuffix("()").replace("\\", "/")
    found = re.fullmatch(r"(.*[^:])(?:::?|\.)(?!py$)(\w*)", text)
    module, name = found.groups() if found else (text, "")
    module = module.removesuffix(".py")
    if "/" not in module:
        return module.lstrip("."), name, None
    path = Path(os.path.abspath(module.removesuffix("/__init__")))  # noqa: PTH100 - keeps links
    outside_of_packages = (it for it in path.parents if not os.access(it / "__init__.py", os.F_OK))
    folder = next(outside_of_packages, path.parent)
    return ".".join(path.relative_to(folder).parts), name, None if folder == Path.cwd() else folder


def advice(meant: list[str], folder: Path | None) -> str:
    """Return the end of an error, with the names that may be meant."""
    if not meant:
        return ""
    where = f", and run the command in {folder}" if folder else ""
    return f", here {' or '.join(meant)}{where}"


def classes_named(name: str) -> list[str]:
    """Return the dotted names of the classes with this short name in the current folder."""
    # A line may follow a byte order mark, or end with a carriage return alone.
    definition = re.compile(rb"(^|^\xef\xbb\xbf|[\r\n])class\s+%b\b" % name.encode())
    files = [file for file in Path.cwd().glob("*.py") if not file.stem.endswith("proxy")]
    files = [file for file in files if os.access(file, os.R_OK) and file.is_file()]
    return sorted(f"{file.stem}.{name}" for file in files if definition.search(file.read_bytes()))


def _is_name(text: str) -> bool:
    return text.isidentifier() and not keyword.iskeyword(text)

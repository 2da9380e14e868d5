"""Compares two versions of the source files, apart from comments, docstrings and formatting."""

from __future__ import annotations

import ast
import warnings

from concoord._base import code_notes


def has_same_statements(old: dict[str, bytes], new: dict[str, bytes]) -> bool:
    """Return whether both versions have the same files, each with the same syntax tree."""
    files = (it for it in old.keys() | new.keys() if not code_notes.is_note(it))
    changed = [it for it in files if old.get(it) != new.get(it)]
    # ConCoord's own files don't qualify, since a generated one may have its data in a comment.
    if any(it not in old or it not in new or it.startswith("concoord/") for it in changed):
        return False
    try:
        return all(_tree(old[it]) == _tree(new[it]) for it in changed)
    except (SyntaxError, ValueError, RecursionError):  # no class has imported this file so far
        return False


def _tree(source: bytes) -> str:
    # The import of the file prints its warnings.
    with warnings.catch_warnings(action="ignore"):
        tree = ast.parse(source)
    for node in ast.walk(tree):
        match node:
            case ast.Module() | ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                if ast.get_docstring(node, clean=False) is not None:
                    del node.body[0]
    return ast.dump(tree)

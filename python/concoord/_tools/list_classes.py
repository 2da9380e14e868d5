"""Prints the classes to host of a module, for the commands that take modules."""

from __future__ import annotations

import os
import sys

from concoord._base.interface import module_name
from concoord._host.code.load import LoadError, load_classes_of_module


def main() -> int:
    """Print nothing if the argument is no module. Print the error and return 4 if it is broken."""
    with open(os.dup(1), "w", encoding="utf-8", errors="replace") as result:  # noqa: PTH123
        # Imports may print.
        os.dup2(2, 1)
        try:
            classes = load_classes_of_module(sys.argv.pop())
        except LoadError as error:
            result.write(str(error))
            return 4
        result.writelines(f"{module_name(cls)}.{cls.__qualname__}\n" for cls in classes)
    return 0

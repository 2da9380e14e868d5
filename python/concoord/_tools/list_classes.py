"""Prints the hosted classes of a module, for commands that accept a module in place of classes."""

from __future__ import annotations

import os
import sys

from concoord._base.interface import module_name
from concoord._host.code.load import LoadError, load_classes_of_module


def main() -> int:
    """Print the classes of the module that the last argument names, one per line.

    Print nothing if the argument is not a module. If its import fails, print the error and return
    4.
    """
    with open(os.dup(1), "w", encoding="utf-8", errors="replace") as result:  # noqa: PTH123
        # Redirect standard output, so that prints during the import don't mix with the result.
        os.dup2(2, 1)
        try:
            classes = load_classes_of_module(sys.argv.pop())
        except LoadError as error:
            result.write(str(error))
            return 4
        result.writelines(f"{module_name(cls)}.{cls.__qualname__}\n" for cls in classes)
    return 0

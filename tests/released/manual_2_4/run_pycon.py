"""A program that runs `pycon` sections as doctests, and prints each difference.

Its argument is a JSON file with the title and the text of each section. Each section gets new
variables. If the current folder has `before_each.py`, that file runs first, and can define some.
"""

import doctest
import json
import sys
import types
from pathlib import Path

BEFORE_EACH = Path("before_each.py")


def main() -> int:
    sys.path[0] = str(Path.cwd())
    options = doctest.ELLIPSIS | doctest.DONT_ACCEPT_TRUE_FOR_1
    runner = doctest.DocTestRunner(verbose=False, optionflags=options)
    for title, text in json.loads(Path(sys.argv[1]).read_text()):
        # `pickle` must find the classes that an example defines.
        module = sys.modules["example"] = types.ModuleType("example")
        if BEFORE_EACH.exists():
            exec(BEFORE_EACH.read_text(), vars(module))
        test = doctest.DocTestParser().get_doctest(text, {}, title, None, 0)
        assert test.examples, f"the section {title} has no example"
        test.globs = vars(module)
        runner.run(test, clear_globs=False)
    return min(runner.failures, 1)


if __name__ == "__main__":
    sys.exit(main())

"""The `concoord` command, as `python -m concoord` or as a script."""

import os
import sys
import types

if __name__ == "__main__":
    if "concoord" not in sys.modules:
        # The command needs only the extension. The imports of `__init__.py` would be most of its
        # start, so a script gets the package without them.
        package = sys.modules["concoord"] = types.ModuleType("concoord")
        package.__path__ = [os.path.dirname(__file__)]  # noqa: PTH120 - `pathlib` loads slowly

    from concoord._main import main

    sys.exit(main())

"""The `concoord` command, as `python -m concoord` or as a script."""

import os
import sys
import types

if __name__ == "__main__":
    if "concoord" not in sys.modules:
        # As a script, this file must use the package around it, which `sys.path` may lack. The
        # command needs nothing of `__init__.py`.
        package = sys.modules["concoord"] = types.ModuleType("concoord")
        package.__path__ = [os.path.dirname(__file__)]  # noqa: PTH120 - `pathlib` loads slowly

    from concoord._tools.main import main

    sys.exit(main())

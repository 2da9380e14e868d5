"""The `concoord` command of the Python package. It runs the same program as the command in Rust."""

from __future__ import annotations

import signal
import sys

from concoord._base.place import BootOption
from concoord._concoord import run


def main() -> int:
    """Run the command line. Replicas that it starts host their objects with this Python."""
    # Python's own handler only sets a flag, which nothing checks while the Rust program runs.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    boot = BootOption.find(sys.argv)
    if boot is None or not boot.may_be_folder():
        return run(sys.argv, sys.executable)
    # Other commands start faster without this module.
    from concoord._client.folder.commands import run_with_folder

    return run_with_folder(sys.argv, boot)

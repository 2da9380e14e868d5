"""Creates tokens for the clusters that share the default key file of the tests."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from support.paths import CONCOORD


def key_client() -> list[str]:
    """Return the first words of a `concoord key client` whose token opens all these clusters.

    It uses a copy of the key file, as an operator on another host does. So it needs no `-b`.
    """
    keys = Path(os.environ["XDG_CONFIG_HOME"], "concoord/keys")
    copy = shutil.copy(keys, keys.with_name("copied-keys"))
    return [*CONCOORD, "key", "client", "--key", str(copy)]

# For type checkers. At run time, `_old_names.py` provides this module.
from concoord._host.waits import Client as Client
from concoord._host.waits import Command as Command

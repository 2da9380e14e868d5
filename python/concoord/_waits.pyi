"""An old name of a module. The source of `Schedule`, which clusters store, imports it for types."""

from concoord._host.waits import Command as Command

"""A list of numbered entries."""

from concoord.object import Log as Log

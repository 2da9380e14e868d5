"""The proxy of a Log."""

from concoord.proxy import Log as Log

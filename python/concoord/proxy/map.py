"""The proxy of a Map."""

from concoord.proxy import Map as Map

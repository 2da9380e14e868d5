"""A dict."""

from concoord.object import Map as Map

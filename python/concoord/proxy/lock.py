"""The proxy of a Lock."""

from concoord.proxy import Lock as Lock

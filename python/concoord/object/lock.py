"""A lock."""

from concoord.object import Lock as Lock

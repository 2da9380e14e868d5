"""The proxy of an Election."""

from concoord.proxy import Election as Election

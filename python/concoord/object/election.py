"""An election."""

from concoord.object import Election as Election

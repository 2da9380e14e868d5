"""An event."""

from concoord.object import Event as Event

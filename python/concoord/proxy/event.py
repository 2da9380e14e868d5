"""The proxy of an Event."""

from concoord.proxy import Event as Event

"""A value of any type."""

from concoord.object import AtomicReference as AtomicReference

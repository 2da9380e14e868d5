"""A counter: an int of any size."""

from concoord.object import AtomicLong as AtomicLong

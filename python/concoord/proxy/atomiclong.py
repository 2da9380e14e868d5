"""The proxy of an AtomicLong."""

from concoord.proxy import AtomicLong as AtomicLong

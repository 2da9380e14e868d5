"""The proxy of an AtomicReference."""

from concoord.proxy import AtomicReference as AtomicReference

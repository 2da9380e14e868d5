"""The proxy of a Queue."""

from concoord.proxy import Queue as Queue

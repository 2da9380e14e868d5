"""The proxy of a Keyspace."""

from concoord.proxy import Keyspace as Keyspace

"""Keys with revisions and leases, as in etcd."""

from concoord.object import Keyspace as Keyspace

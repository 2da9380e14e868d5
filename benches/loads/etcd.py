"""One client of etcd on ConCoord and on etcd 3.5, on disk; 3 minutes.

The crate `etcd-client` calls three servers of each system from one thread, by gRPC without TLS or
authentication. etcd has its default settings, and its members use plain TCP. The replicas use Unix
sockets, or TLS with `CONCOORD_FORCE_TLS=1`. Each round starts new clusters with 10,000 values of
256 bytes. Each client has its own connection, and these are spread evenly over the members.
A figure is the median of alternating rounds, which are saved in `target/compare-etcd.json`.

  puts          1 or 64 clients replace the keys in turn
  ranges        64 clients read 1 key or 100 keys, linearizably
  transactions  64 clients each compare the `mod_revision` of a key and replace it
  events        1,000 watchers on 100 connections follow one key. Its writer waits until they have
                each put, or only while they are 64 puts behind
  memory        the resident memory of the largest server. Nothing is compacted
  failover      after a kill of the leader, which the kernel reports to replicas of the same host.
                The load `failover` measures it without that advantage
"""

from argparse import Namespace
from collections.abc import Callable

from loads import locks


def options(add: Callable) -> None:
    locks.options(add)
    add("--rounds", default="3")


def run(options: Namespace) -> None:
    locks.run_generator("etcd", options, "--rounds", options.rounds)

"""The four parts of the comparison. Each returns the figures of all its rounds."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from processes import Host, memory_of
from revisions import COUNTER, HOSTED, Variant

from compare_parts.network import distant_hosts, measure_round_trip_ms
from compare_parts.servers import CLIENT, LOCAL, Figures, Load, Programs, Server

if TYPE_CHECKING:
    from collections.abc import Sequence

    Starting = list[contextlib.AbstractContextManager[Server]]

Rounds = dict[str, dict[str, list[Figures]]]
"""For each load and each system, the figures of each round."""

WARM_UP_SECONDS = 0.5


@dataclass
class Measurements:
    """What all parts share."""

    programs: Programs
    rounds: int
    seconds: float

    def ratios(self, variants: list[Variant]) -> Rounds:
        """Measure these builds beside Redis in memory, and beside etcd on the disk."""
        programs, figures = self.programs, {}
        hosted = {"hosted, thread": Load(1, "thread"), "hosted, tasks": Load(100, "tasks")}
        built_in = {"built-in, thread": Load(1, "thread"), "memory, 64": Load(64)}
        for class_name, loads in ((HOSTED, hosted), (COUNTER, built_in)):
            ours = [
                programs.running_concoord(variant, class_name, durable=False)
                for variant in variants
            ]
            figures |= self._compare([*ours, programs.running_redis()], loads)
        systems = [*self._durable(LOCAL, variants), programs.running_etcd(tls=False)]
        return figures | self._compare(systems, {"durable, 64": Load(64), "durable, 1": Load(1)})

    def latency(self, clients: list[int]) -> Rounds:
        """Measure more and more clients."""
        return self._compare(self._durable(LOCAL), {str(count): Load(count) for count in clients})

    def distance(self, round_trips_ms: list[float]) -> list[dict[str, Any]]:
        """Measure with a delay between the servers."""
        results = []
        for round_trip_ms in round_trips_ms:
            with distant_hosts(self.programs.generator, round_trip_ms) as hosts:
                measured = measure_round_trip_ms(hosts)
                loads = self._compare(self._durable(hosts), {"1": Load(1), "64": Load(64)})
            results.append({"set_ms": round_trip_ms, "measured_ms": measured, "loads": loads})
        return results

    def objects(self, counts: list[int]) -> dict[str, Rounds]:
        """Add more and more accounts to one cluster, and call random ones."""
        variant, results, filled = self.programs.variants[0], {}, 0
        with self.programs.running_concoord(variant, "hosted.Account", durable=True) as server:
            for count in counts:
                print(f"filling {count:,} objects", file=sys.stderr)
                fill = [variant.python, CLIENT, "fill", str(filled), str(count), server.address]
                subprocess.run(fill, cwd=server.folder, check=True)
                filled, words = count, ("--method", "deposit", "--names", str(count))
                loads = {str(clients): Load(clients, words=words) for clients in (1, 64)}
                results[str(count)] = figures = self._alternate([server], loads)
                memory = max(memory_of(process.pid) for process in server.processes)
                figures["memory"] = {server.name: [{"mib": memory / 2**20}]}
        return results

    def _durable(self, hosts: Sequence[Host], variants: Sequence[Variant] = ()) -> Starting:
        programs = self.programs
        ours = [
            programs.running_concoord(variant, COUNTER, durable=True, hosts=hosts)
            for variant in variants or programs.variants
        ]
        return [*ours, programs.running_etcd(tls=True, hosts=hosts)]

    def _compare(self, systems: Starting, loads: dict[str, Load]) -> Rounds:
        with contextlib.ExitStack() as stack:
            return self._alternate([stack.enter_context(system) for system in systems], loads)

    def _alternate(self, servers: list[Server], loads: dict[str, Load]) -> Rounds:
        """Give each load to one server after the other. Each round begins with another server."""
        figures: Rounds = {name: {server.name: [] for server in servers} for name in loads}
        for server in servers:
            server.measure(max(loads.values()), min(self.seconds, WARM_UP_SECONDS))
        for number in range(self.rounds):
            print(f"round {number + 1} of {self.rounds}: {'; '.join(loads)}", file=sys.stderr)
            first = number % len(servers)
            for name, load in loads.items():
                for server in servers[first:] + servers[:first]:
                    figures[name][server.name].append(server.measure(load, self.seconds))
        return figures

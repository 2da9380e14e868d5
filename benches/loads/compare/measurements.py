"""The four parts of the comparison. Each returns the figures of all its rounds."""

import contextlib
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from loads.compare.network import distant_hosts, measure_round_trip_ms
from loads.compare.systems import CLIENT, Load, Programs, Server
from loads.revisions import COUNTER, HOSTED
from runner.builds import Build
from runner.rounds import Figures, Rounds, alternate
from runner.servers import LOCAL, Host
from support.processes import MIB, memory_of

Starting = list[contextlib.AbstractContextManager[Server]]

WARM_UP_SECONDS = 0.5


@dataclass
class Measurements:
    """What all parts share."""

    programs: Programs
    rounds: int
    seconds: float

    def ratios(self, variants: list[Build]) -> Rounds:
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
                fill = CLIENT, "fill", filled, count, server.cluster.bootstrap
                server.cluster.output(*fill, program=[variant.python])
                filled, words = count, ("--method", "deposit", "--names", str(count))
                loads = {str(clients): Load(clients, words=words) for clients in (1, 64)}
                results[str(count)] = figures = self._alternate([server], loads)
                memory = max(map(memory_of, server.pids))
                figures["memory"] = {server.name: [{"mib": memory / MIB}]}
        return results

    def _durable(self, hosts: Sequence[Host], variants: Sequence[Build] = ()) -> Starting:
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
        def measure(server: Server, load: str) -> Figures:
            return server.measure(loads[load], self.seconds)

        for server in servers:
            server.measure(max(loads.values()), min(self.seconds, WARM_UP_SECONDS))
        return alternate(measure, servers, loads, self.rounds, rotation=1)

"""Classes of popular libraries, hosted unchanged, agree with local instances, also after a restart.

`scripts/requirements/long.txt` lists the libraries. Each step is an expression or a statement in
which `it` is the proxy or the local instance. The steps under `stays` return a value that can't be
sent, and so must raise `TypeError`.
"""

from __future__ import annotations

import collections.abc
import contextlib
import importlib
from typing import NamedTuple

import numpy as np
import pytest

import concoord
from concoord.testing import Cluster

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


class Case(NamedTuple):
    writes: str
    reads: str
    stays: str = ""
    arguments: str = "dict()"


CASES = {
    "collections.deque": Case(
        "it.extend(range(5)); it.rotate(2); it.popleft(); it[0] = 9; del it[1]; it += [7]",
        "list(it); it.maxlen; it.copy(); len(it); str(it); list(reversed(it)); 9 in it",
    ),
    "collections.OrderedDict": Case(
        "it.update(a=1, b=2); it['c'] = 3; it.move_to_end('a'); it.popitem(last=False)",
        "it.items(); it.copy(); it['a']; it['x']; it | {'d': 4}; bool(it)",
    ),
    "collections.Counter": Case(
        "it.update('abbccc'); it['d'] += 2; del it['a']; it -= Counter('c')",
        "it.most_common(2); it.elements(); it + Counter('z'); -it; it.total(); it.keys(); it['x']",
    ),
    "random.Random": Case(
        "it.seed(7); it.random(); it.sample(range(10**6), 2); it.getrandbits(8); it.gauss(0, 1)",
        "it.getstate(); it.gauss_next; it.VERSION",
    ),
    "sortedcontainers.SortedList": Case(
        "it.update([3, 1, 2, 5]); del it[0]; it += [4]; it.pop(); del it[:1]",
        "it[0:2]; it.irange(2, 4); list(it); list(reversed(it)); it.key; it < [9]; str(it)",
        "it.copy()",
    ),
    "sortedcontainers.SortedDict": Case(
        "it['b'] = 2; it.update(a=1, c=3); del it['c']; it.setdefault('d', 4); it.popitem()",
        "it.keys(); it.items(); it.peekitem(0); it.irange('a', 'b'); it['b']; list(it)",
        "it.copy()",
    ),
    "networkx.Graph": Case(
        "it.add_edge(1, 2, weight=3); it.add_edges_from([(2, 3), (3, 4)]); it.remove_node(4)",
        "list(it); list(it.nodes); list(it.edges); it.neighbors(2); it[1][2]; it.nodes[1]; len(it)"
        "; dict(it.degree); it.graph; it.name; it.adj[2][1]; str(it); 3 in it; it.adjacency()"
        "; it.degree(2); list(it.edges(data=True))",
        "it.copy()",
    ),
    "chess.Board": Case(
        "it.push_san('e4'); it.push(chess.Move.from_uci('e7e5')); it.push_san('Ke7'); it.pop()",
        "it.turn; list(it.legal_moves); str(it); it.fen(); it.move_stack; it.piece_at(0)"
        "; it.generate_legal_moves(); it.fullmove_number",
        "it.copy()",
    ),
    "transitions.Machine": Case(
        "it.add_transition('melt', 'solid', 'liquid'); it.melt(); it.melt(); it.trigger('to_gas')",
        "it.state; it.is_gas(); it.get_triggers('solid'); it.initial",
        "it.get_state('gas')",
        "dict(states=['solid', 'liquid', 'gas'], initial='solid')",
    ),
    "bidict.bidict": Case(
        "it['a'] = 1; it.update(b=2, c=3); it['d'] = 1; del it['c']; it.forceput('e', 2)",
        "it.inverse[1]; it.items(); list(it); it.get('a'); len(it); str(it)",
        "it.copy()",
    ),
    "intervaltree.IntervalTree": Case(
        "it[1:5] = 'a'; it.addi(3, 9, 'b'); it[20:30] = 'c'; del it[25]; it.chop(4, 5)",
        "it[3]; it[0:10]; sorted(it); it.begin(); len(it); it.items(); it.all_intervals",
        "it.copy()",
    ),
    "pybloom_live.ScalableBloomFilter": Case(
        "it.add('a'); it.add('a'); it.add(7)",
        "'a' in it; 'b' in it; len(it); it.capacity; it.count; it.error_rate",
        "it.filters",
    ),
    "tdigest.TDigest": Case(
        "it.batch_update(range(20)); it.update(50)",
        "it.percentile(50); it.n; len(it); it.centroids_to_list(); list(it); it.cdf(3)",
    ),
    "river.linear_model.LogisticRegression": Case(
        "it.learn_one({'x': 1.0}, True); it.learn_one({'x': -1.0}, False)",
        "it.predict_proba_one({'x': 2.0}); it.predict_one({'x': 2.0}); it.weights; it.intercept",
        "it.optimizer",
    ),
    "sklearn.linear_model.SGDClassifier": Case(
        "it.partial_fit(np.eye(2), np.array([0, 1]), classes=[0, 1]); it.set_params(alpha=0.1)",
        "it.predict(np.eye(2)); it.coef_; it.classes_; it.score(np.eye(2), [0, 1]); it.alpha",
        arguments="dict(random_state=0)",
    ),
    "pandas.DataFrame": Case(
        "it['b'] = np.array([3.0, 4.0]); it.insert(0, 'c', [5, 6]); del it['a']",
        "it.shape; len(it); list(it); it.to_dict(); it.to_numpy(); it.values; str(it); it.empty",
        "it['b']; it.head(); it.columns",
        "dict(data={'a': [1, 2]})",
    ),
    "cachetools.LRUCache": Case(
        "it['a'] = 1; it['b'] = 2; it['a']; it['c'] = 3; it.pop('b')",
        "list(it); it.maxsize; it.currsize; it.get('a'); 'c' in it; it.items()",
        arguments="dict(maxsize=2)",
    ),
    "cachetools.TTLCache": Case(
        "it['a'] = 1; it['b'] = 2; del it['a']; it.expire()",
        "list(it); it.ttl; it['b']; len(it); it.items()",
        arguments="dict(maxsize=2, ttl=3600)",
    ),
}


def outcome(step, target):
    names = {"it": target, "np": np, "Counter": collections.Counter}
    names["chess"] = importlib.import_module("chess")
    try:
        code = compile(step, "<step>", "eval")
    except SyntaxError:
        code = compile(step, "<step>", "exec")
    try:
        result = eval(code, names)
    except Exception as error:
        return type(error), str(error)
    assert names["it"] is target
    if isinstance(result, np.ndarray):
        return result.dtype, result.tolist()
    if result is not target and isinstance(
        result, collections.abc.Iterator | collections.abc.MappingView
    ):
        return list(result)
    return "itself" if result is target else result


@pytest.mark.parametrize(("name", "case"), CASES.items(), ids=CASES)
def test_class_agrees_with_a_local_instance(name, case):
    module, _, short = name.rpartition(".")
    cls = getattr(importlib.import_module(module), short)
    arguments = eval(case.arguments)
    local = cls(**arguments)

    def compare(steps, proxy):
        outcomes = {it: (outcome(it, proxy), outcome(it, local)) for it in steps.split("; ")}
        assert {step: both for step, both in outcomes.items() if both[0] != both[1]} == {}

    with Cluster(1, name, durable=True, timeout=300) as cluster:
        with contextlib.closing(concoord.Session(cluster.address)) as db:
            concoord.create(db.get(cls, "it"), **arguments)
            compare(case.writes, db.get(cls, "it"))
            compare(case.reads, db.get(cls, "it"))
        cluster.restart()
        with contextlib.closing(concoord.Session(cluster.address)) as db:
            compare(case.reads, db.get(cls, "it"))
            for step in filter(None, case.stays.split("; ")):
                kind, message = outcome(step, db.get(cls, "it"))
                assert issubclass(kind, TypeError)
                assert "cannot encode" in message

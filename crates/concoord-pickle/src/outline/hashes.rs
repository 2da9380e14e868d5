//! Hashes the nodes of a graph that may have cycles. A hash depends neither on whether equal nodes
//! are shared or repeated, nor on the node at which the search begins.
//!
//! Each node has a *label*, which covers its type and its own data, and *parts*, which are the
//! nodes that it refers to. The *signature* of a node is the hash of its label and of the hashes of
//! its parts.
//!
//! A depth-first search finds the strongly connected components (Tarjan, 1972). It completes each
//! component after all the components that it refers to. The hash of a node outside of any cycle is
//! simply its signature.
//!
//! In a component with cycles, the nodes are told apart by *colours*, as in colour refinement. At
//! first, all nodes have the same colour. In each round, every node gets its signature as its new
//! colour, computed from the colours of its parts. The rounds end when the number of colours stops
//! growing. The hash of a node then combines its colour with the set of all colours in the
//! component. A set does not count how often a colour occurs, so repeating a node changes nothing.
//! A repeated node may also lie outside of the component. Such a node is recognized by its
//! signature, and gets the hash of the node that it repeats.
//!
//! The number of rounds is limited, so that the time stays proportional to the size of the graph.
//! Two components therefore count as equal if their nodes look the same up to that depth. An
//! example is two doubly linked lists, of 100 and of 101 zeros. But a value that occurs in only one
//! of the components is always noticed.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::shapes::{Graph, Node, Order, Shape, hash_pair};
use crate::reader::{Id, Pickle};

/// The maximum number of rounds in which the nodes of a cycle are told apart. Each round looks one
/// reference further. Getting from one instance to the next takes two rounds, because its dict of
/// attributes lies between them.
const ROUNDS_MAX: usize = 32;

/// Computes and remembers the hashes of the nodes of one pickle.
pub(super) struct Hashes<'a> {
    graph: Graph<'a>,
    marks: Marks,
    /// The stack of the depth-first search: the nodes from its start to the present node.
    path: Vec<Visit>,
    /// The parts (the child nodes) of all nodes in `path`, in one list.
    parts: Vec<Node>,
    /// The nodes that the depth-first search has reached, but whose strongly connected component is
    /// not complete yet.
    open: Vec<Node>,
    /// The final hash of each node in a cycle, by its signature. An equal node outside of the cycle
    /// has the same signature, and must get the same hash.
    in_cycles: BTreeMap<u64, u64>,
}

/// A node on the stack of the depth-first search, whose children are still being searched.
struct Visit {
    shape: Shape,
    /// The position of this node in `Hashes::open`.
    position: usize,
    /// The lowest position in `Hashes::open` that can be reached from this node's children
    /// (Tarjan's "lowlink"); `usize::MAX` if they reach no open node.
    lowest: usize,
    first_part: usize,
    next_part: usize,
}

impl<'a> Hashes<'a> {
    pub(super) fn new(pickle: &'a Pickle<'a>, host: Option<Id>) -> Self {
        Self {
            graph: Graph { pickle, host },
            marks: Marks::new(pickle.object_count() * Node::PER_OBJECT),
            path: Vec::new(),
            parts: Vec::new(),
            open: Vec::new(),
            in_cycles: BTreeMap::new(),
        }
    }

    /// Returns the hash of a node. Hashes are remembered, so later calls search no node again.
    pub(super) fn of(&mut self, node: Node) -> u64 {
        if self.marks.stage(node) == Stage::New {
            self.enter(node);
        }
        while let Some(visit) = self.path.last_mut() {
            let Some(&part) = self.parts.get(visit.next_part) else {
                self.leave();
                continue;
            };
            visit.next_part += 1;
            match self.marks.stage(part) {
                Stage::New => self.enter(part),
                Stage::Open => visit.lowest = visit.lowest.min(self.marks.number(part) as usize),
                Stage::Hashed => {}
            }
        }
        self.marks.number(node)
    }

    fn enter(&mut self, node: Node) {
        let first_part = self.parts.len();
        let shape = self.graph.describe(node, &mut self.parts);
        if self.parts.len() == first_part {
            self.marks.set(node, Stage::Hashed, shape.label);
            return;
        }
        let position = self.open.len();
        self.open.push(node);
        self.marks.set(node, Stage::Open, position as u64);
        let lowest = usize::MAX;
        self.path.push(Visit { shape, position, lowest, first_part, next_part: first_part });
    }

    fn leave(&mut self) {
        let visit = self.path.pop().expect("a node was entered");
        if visit.lowest < visit.position {
            let outer = self.path.last_mut().expect("the component began further up");
            outer.lowest = outer.lowest.min(visit.lowest);
        } else if visit.lowest == visit.position {
            let component = self.open.split_off(visit.position);
            self.hash_component(&component);
        } else {
            let node = self.open.pop().expect("the node is open");
            let parts = self.parts.get(visit.first_part..).unwrap_or_default();
            let signature = self.marks.signature(visit.shape, parts);
            let hash = self.in_cycles.get(&signature).copied().unwrap_or(signature);
            self.marks.set(node, Stage::Hashed, hash);
        }
        self.parts.truncate(visit.first_part);
    }

    fn hash_component(&mut self, nodes: &[Node]) {
        let mut colours = vec![0; nodes.len()];
        let mut colour_count = 1;
        let mut round = 1;
        let all_colours = loop {
            self.marks.set_hashes(nodes, &colours);
            let next = self.signatures(nodes);
            let mut distinct = next.clone();
            distinct.sort_unstable();
            distinct.dedup();
            if distinct.len() == colour_count || round == ROUNDS_MAX {
                // Hash the set of the new colours (the provisional hashes of the nodes). They are
                // one round ahead of `colours`, so they also cover how the nodes of those colours
                // refer to each other.
                break distinct.into_iter().fold(0, hash_pair);
            }
            colours = next;
            colour_count = distinct.len();
            round += 1;
        };
        let hashes: Vec<_> = colours.into_iter().map(|it| hash_pair(it, all_colours)).collect();
        self.marks.set_hashes(nodes, &hashes);
        let signatures = self.signatures(nodes);
        self.in_cycles.extend(signatures.into_iter().zip(hashes));
    }

    fn signatures(&mut self, nodes: &[Node]) -> Vec<u64> {
        let mut parts = Vec::new();
        let signature = |node: &Node| {
            parts.clear();
            let shape = self.graph.describe(*node, &mut parts);
            self.marks.signature(shape, &parts)
        };
        nodes.iter().map(signature).collect()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    /// The search has reached the node, but has no hash for it yet. Its entry in `Marks::numbers`
    /// is its position in `Hashes::open`.
    Open,
    /// The node's entry in `Marks::numbers` is its hash. While the node's cycle is being hashed,
    /// the entry is its provisional hash (its colour).
    Hashed,
}

/// The state of the search for each node: its stage, and a number whose meaning depends on that
/// stage.
struct Marks {
    stages: Vec<Stage>,
    numbers: Vec<u64>,
    /// A reusable buffer for the input of one hash.
    buffer: Vec<[u8; 8]>,
}

impl Marks {
    fn new(count: usize) -> Self {
        Self { stages: vec![Stage::New; count], numbers: vec![0; count], buffer: Vec::new() }
    }

    fn stage(&self, node: Node) -> Stage {
        *self.stages.get(node.number()).expect("each node has a stage")
    }

    fn number(&self, node: Node) -> u64 {
        *self.numbers.get(node.number()).expect("each node has a number")
    }

    fn set(&mut self, node: Node, stage: Stage, number: u64) {
        *self.stages.get_mut(node.number()).expect("each node has a stage") = stage;
        *self.numbers.get_mut(node.number()).expect("each node has a number") = number;
    }

    fn set_hashes(&mut self, nodes: &[Node], hashes: &[u64]) {
        for (node, hash) in nodes.iter().zip(hashes) {
            self.set(*node, Stage::Hashed, *hash);
        }
    }

    fn signature(&mut self, shape: Shape, parts: &[Node]) -> u64 {
        // For an unordered container, add up the hashes of the parts, because a sum doesn't depend
        // on their order. Hash each term again first: the hash of an empty container is just a
        // small number, so sums could collide.
        let sum = match shape.order {
            Order::Fixed => return self.hash_in_order(shape.label, parts),
            Order::AnyOfParts => {
                let terms = parts.iter().map(|part| hash_pair(self.number(*part), 0));
                terms.fold(0, u64::wrapping_add)
            }
            Order::AnyOfPairs => {
                let term =
                    |&[key, value]: &[Node; 2]| hash_pair(self.number(key), self.number(value));
                parts.as_chunks().0.iter().map(term).fold(0, u64::wrapping_add)
            }
        };
        hash_pair(shape.label, sum)
    }

    fn hash_in_order(&mut self, label: u64, parts: &[Node]) -> u64 {
        self.buffer.clear();
        self.buffer.push(label.to_le_bytes());
        for part in parts {
            self.buffer.push(self.number(*part).to_le_bytes());
        }
        xxh3_64(self.buffer.as_flattened())
    }
}

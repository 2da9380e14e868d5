//! Hashes the nodes of a graph, whichever of them are shared and wherever the search begins.
//!
//! A search in depth finds the strongly connected components (Tarjan, 1972), each after all that it
//! refers to. A node outside of cycles gets its *signature*: the hash of its label and of the hashes of
//! its parts.
//!
//! The nodes of a component with cycles get *colours*. At first all have the same. In each round, the
//! signature of a node becomes its colour, until that separates no more nodes. The hash of a node then
//! combines its colour with the set of all colours in the component. A set doesn't count nodes, so
//! repeating one changes nothing. A repetition may also lie outside of the component. It is recognized
//! by its signature, and gets the hash of the node that it repeats.
//!
//! The number of rounds is limited, so that the time stays proportional to the size. So two components
//! count as equal if they have the same surroundings of that depth, as two doubly linked lists of 100
//! and of 101 zeros do. A value that only one of them has is always found.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::shapes::{Graph, Node, Order, Shape, hash_pair};
use crate::reader::{Id, Pickle};

/// Maximum rounds for a component. A step from an instance to the next one takes two.
const ROUNDS_MAX: usize = 32;

/// The hashes of the nodes of one pickle.
pub(super) struct Hashes<'a> {
    graph: Graph<'a>,
    marks: Marks,
    /// The nodes from the start of the search to the present one.
    path: Vec<Visit>,
    /// The parts of the nodes of the path.
    parts: Vec<Node>,
    /// The nodes that were found, and whose components are not complete.
    open: Vec<Node>,
    /// The hashes of the nodes in cycles, by their signatures.
    in_cycles: BTreeMap<u64, u64>,
}

/// A node whose parts are being searched.
struct Visit {
    shape: Shape,
    /// Its position among the open nodes.
    position: usize,
    /// The lowest position of an open node that its parts lead to; `usize::MAX` if there is none.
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

    /// Returns the hash of a node. No node is searched twice.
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
                // These are one round ahead, so they also cover how the colours are connected.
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
    /// The number of the node is its position among the open nodes.
    Open,
    /// The number of the node is its hash, or its colour while its component is being hashed.
    Hashed,
}

/// What is known of each node.
struct Marks {
    stages: Vec<Stage>,
    numbers: Vec<u64>,
    /// Room for the input of one hash.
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
        // A sum doesn't depend on the order. Its terms are hashed, since a label may be a small number.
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

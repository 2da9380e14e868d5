//! Joins nodes to one pickle. It writes each node where the first reference to it stands, as
//! Python's pickler would. So values load in the same order as from Python's pickle, which matters
//! to the hooks of classes that are part of a cycle.
//!
//! Each function returns `None` if the nodes are invalid.

use std::collections::HashMap;

use super::nodes::{Form, Node, Nodes};
use crate::opcodes as op;

/// Python's unpickler reads a whole frame at once. A larger opcode stands between two frames.
const FRAME_BYTES: usize = 64 << 10;

/// The opcode `FRAME` and the length of the frame.
const FRAME_HEAD: [u8; 9] = [op::FRAME, 0, 0, 0, 0, 0, 0, 0, 0];

pub(super) fn pickle(nodes: &Nodes<'_>) -> Option<Vec<u8>> {
    let mut writer = Writer {
        nodes,
        states: vec![State::Unwritten; nodes.0.len()],
        created: 0,
        texts: HashMap::new(),
        output: Output::new(),
    };
    // A list instead of recursion, since values may be nested a million levels deep.
    let mut open = Vec::from_iter(writer.refer_to(0)?);
    while let Some(node) = open.last_mut() {
        match node.next()? {
            Step::Node(number) => open.extend(writer.refer_to(number)?),
            Step::Opcode(opcode) => writer.copy(node, opcode)?,
            Step::End => drop(open.pop()),
        }
    }
    Some(writer.output.finish())
}

struct Writer<'a> {
    nodes: &'a Nodes<'a>,
    /// The state of each node, in the order of `nodes`.
    states: Vec<State>,
    /// How many nodes are in the memo.
    created: u32,
    /// The place of each short text in the memo. Nodes repeat such texts, as the names of
    /// attributes, and the loaded values should share them.
    texts: HashMap<&'a [u8], u32>,
    output: Output,
}

#[derive(Clone, Copy)]
enum State {
    Unwritten,
    /// The node waits for the values from which it is created, as a tuple does. `created` counts
    /// the nodes that the memo had when it began.
    Begun {
        created: u32,
    },
    InMemo(u32),
}

impl<'a> Writer<'a> {
    /// Writes a reference to a node that the memo has. Any other node is returned, to be written.
    fn refer_to(&mut self, number: u32) -> Option<Option<OpenNode<'a>>> {
        let (position, _, node) = self.nodes.0.get_full(&number)?;
        let state = self.states.get_mut(position)?;
        match *state {
            State::InMemo(place) => {
                self.output.recall(place);
                return Some(None);
            }
            // No node of this cycle can be created before the others.
            State::Begun { created } if created == self.created => return None,
            State::Begun { .. } | State::Unwritten => {}
        }
        *state = State::Begun { created: self.created };
        OpenNode::new(position, node).map(Some)
    }

    fn copy(&mut self, node: &mut OpenNode<'a>, opcode: &'a [u8]) -> Option<()> {
        match opcode {
            [op::PROTO | op::FRAME, ..] => {}
            [op::CREATED] => drop(self.note_created(node.position)?),
            [op::MEMOIZE] if node.own_place == Some(node.memo.len()) => {
                node.memo.push(self.note_created(node.position)?);
            }
            [op::MEMOIZE] => node.memo.push(self.output.memoize()?),
            [op::BINGET | op::LONG_BINGET, place @ ..] => {
                self.output.recall(*node.memo.get(op::number(place)?)?);
            }
            [op::SHORT_BINUNICODE, ..] if node.links.is_none() => {
                if let Some(place) = self.texts.get(opcode) {
                    self.output.recall(*place);
                } else {
                    self.output.write(opcode);
                    self.texts.insert(opcode, self.output.memoize()?);
                }
            }
            _ => self.output.write(opcode),
        }
        (self.output.bytes.len() < u32::MAX as usize).then_some(())
    }

    /// Puts the node on top of the stack into the memo, and returns its place there.
    fn note_created(&mut self, position: usize) -> Option<u32> {
        let state = self.states.get_mut(position)?;
        if let State::InMemo(place) = *state {
            // A cycle through its arguments has created the node already. Use that first value.
            self.output.write(&[op::POP]);
            self.output.recall(place);
            return Some(place);
        }
        let place = self.output.memoize()?;
        *state = State::InMemo(place);
        self.created += 1;
        Some(place)
    }
}

/// A node that is partly written.
struct OpenNode<'a> {
    /// The node's position among all nodes.
    position: usize,
    unread: [&'a [u8]; 3],
    /// What the persistent ids of a pickled node stand for; `None` for a built node.
    links: Option<&'a [u32]>,
    /// Where the memo of a pickled node has the node itself.
    own_place: Option<usize>,
    /// For each place in the memo of a pickled node, the place in the memo of the output.
    memo: Vec<u32>,
}

enum Step<'a> {
    Node(u32),
    Opcode(&'a [u8]),
    End,
}

impl<'a> OpenNode<'a> {
    fn new(position: usize, node: &'a Node<'a>) -> Option<Self> {
        let (unread, links, own_place) = match &node.form {
            Form::Built { head, tail } => ([*head, &node.body, *tail], None, None),
            Form::Pickled { links } => {
                let (value, own_place) = first_of_pair(&node.body)?;
                // Pickle does not memoize a class that `copyreg` has given a number.
                let tail: &[u8] = if own_place.is_some() { &[] } else { &[op::CREATED] };
                ([value, tail, &[]], Some(&**links), own_place)
            }
        };
        Some(Self { position, unread, links, own_place, memo: Vec::new() })
    }

    fn next(&mut self) -> Option<Step<'a>> {
        let Some(unread) = self.unread.iter_mut().find(|it| !it.is_empty()) else {
            return Some(Step::End);
        };
        let opcode = op::take(unread)?;
        if let [op::NODE, number @ ..] = opcode {
            return Some(Step::Node(op::number(number)? as u32));
        }
        if let [op::BININT1 | op::BININT2 | op::BININT, id @ ..] = opcode
            && let Some(links) = self.links
            && let [op::BINPERSID, rest @ ..] = after_frame_head(unread)
        {
            *unread = rest;
            return Some(Step::Node(*links.get(op::number(id)?)?));
        }
        Some(Step::Opcode(opcode))
    }
}

/// A new frame may begin between any two opcodes.
fn after_frame_head(bytes: &[u8]) -> &[u8] {
    match bytes.split_first_chunk::<{ FRAME_HEAD.len() }>() {
        Some(([op::FRAME, ..], rest)) => rest,
        Some(_) | None => bytes,
    }
}

/// Takes the pickle of `(value, value)`. Returns the opcodes of the first item, and the place at
/// which the memo has the value.
fn first_of_pair(pair: &[u8]) -> Option<(&[u8], Option<usize>)> {
    let mut unread = pair;
    let mut last = [(0, &[][..]); 4];
    while !unread.is_empty() {
        let start = pair.len() - unread.len();
        let opcode = op::take(&mut unread)?;
        if opcode.first() != Some(&op::FRAME) {
            last = [last[1], last[2], last[3], (start, opcode)];
        }
    }
    let [(end, second), (_, [op::TUPLE2]), (_, [op::MEMOIZE]), (_, [op::STOP])] = last else {
        return None;
    };
    let [op::BINGET | op::LONG_BINGET, place @ ..] = second else {
        return Some((pair.get(..end)?, None));
    };
    Some((pair.get(..end)?, Some(op::number(place)?)))
}

/// A pickle that is being written, divided into frames.
struct Output {
    bytes: Vec<u8>,
    /// Where the contents of the open frame begin.
    frame_start: usize,
    memo_length: u32,
}

impl Output {
    fn new() -> Self {
        let bytes = [&[op::PROTO, 5][..], &FRAME_HEAD].concat();
        Self { frame_start: bytes.len(), bytes, memo_length: 0 }
    }

    fn write(&mut self, opcode: &[u8]) {
        if self.bytes.len() - self.frame_start + opcode.len() < FRAME_BYTES {
            self.bytes.extend_from_slice(opcode);
            return;
        }
        self.end_frame();
        self.bytes.extend_from_slice(opcode);
        self.bytes.extend_from_slice(&FRAME_HEAD);
        self.frame_start = self.bytes.len();
    }

    fn memoize(&mut self) -> Option<u32> {
        self.write(&[op::MEMOIZE]);
        let next = self.memo_length.checked_add(1)?;
        Some(std::mem::replace(&mut self.memo_length, next))
    }

    fn recall(&mut self, place: u32) {
        match place.to_le_bytes() {
            [byte, 0, 0, 0] => self.write(&[op::BINGET, byte]),
            [first, second, third, fourth] => {
                self.write(&[op::LONG_BINGET, first, second, third, fourth]);
            }
        }
    }

    fn end_frame(&mut self) {
        let length = (self.bytes.len() - self.frame_start) as u64;
        self.bytes.splice(self.frame_start - 8..self.frame_start, length.to_le_bytes());
    }

    fn finish(mut self) -> Vec<u8> {
        self.bytes.push(op::STOP);
        self.end_frame();
        self.bytes
    }
}

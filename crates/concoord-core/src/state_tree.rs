//! A part of the state of an object, as a tree for operators.
//!
//! A request opens one node. It gets a page of the children of that node, and a few of theirs. So
//! the cost of a request does not follow the size of the object. The worker builds the same nodes
//! for hosted objects.
//!
//! | key | content |
//! | --- | --- |
//! | `type`, `text` | the name of the class, and a short rendering |
//! | `size` | the number of children, or the length of a text |
//! | `children` | nodes, each with `key`, its label, and `step`, which continues the path to it |
//! | `truncated`, `next` | whether more follows, and the offset at which it begins |

pub(crate) mod serde_nodes;

use std::cell::Cell;

use concoord_protocol::state_part::{PathStep, StatePart};
use concoord_protocol::value::Value;

/// The most children that a node shows, by its depth below the node that is opened.
const WIDTHS: [usize; 3] = [100, 20, 10];

/// Maximum children below the first level.
const NESTED_MAX: usize = 1000;

/// Maximum characters of a text.
pub(crate) const TEXT_CHARS: usize = 100;

/// Maximum characters of a text that is opened.
const OPENED_CHARS: usize = 10_000;

/// A value in the tree.
#[derive(Debug, Default)]
pub struct Node {
    kind: String,
    pub(crate) text: String,
    /// The step to the value of which this is the key. Only a short text is one.
    step: Option<PathStep>,
    size: Option<usize>,
    children: Option<Vec<(String, PathStep, Self)>>,
    next: Option<usize>,
}

impl Node {
    /// Creates a node without children.
    pub(crate) fn leaf(kind: &str, text: &str) -> Self {
        Self { kind: cut(kind), text: cut(text), ..Self::default() }
    }

    /// Creates a node that is shown only if it is opened.
    pub(crate) fn closed(kind: &str, text: &str) -> Self {
        Self { next: Some(0), ..Self::leaf(kind, text) }
    }

    /// Creates the label of an attribute.
    pub(crate) fn attribute(name: &str) -> Self {
        Self { step: step_by(name), ..Self::leaf("", name) }
    }

    /// Replaces the text.
    pub(crate) fn with_text(self, text: &str) -> Self {
        Self { text: cut(text), ..self }
    }

    fn into_fields(self) -> Vec<(Value, Value)> {
        let children = self.children.map(|children| {
            let child = |(key, step, node): (String, PathStep, Self)| {
                let place = [("key".into(), Value::Str(key)), ("step".into(), step.to_value())];
                Value::Map(place.into_iter().chain(node.into_fields()).collect())
            };
            Value::List(children.into_iter().map(child).collect())
        });
        let fields = [
            ("type", Some(Value::Str(self.kind))),
            ("truncated", Some(self.next.is_some().into())),
            ("text", Some(Value::Str(self.text))),
            ("size", self.size.map(Value::from)),
            ("children", children),
            ("next", self.next.map(Value::from)),
        ];
        fields.into_iter().filter_map(|(key, value)| Some((key.into(), value?))).collect()
    }
}

/// Returns a part of a tree. `root` builds a node, or returns `None` if the path leads nowhere.
pub(crate) fn show(
    part: &StatePart,
    root: impl FnOnce(Place<'_>) -> Option<Node>,
) -> Option<Value> {
    let budget = Cell::new(NESTED_MAX);
    let node = root(Place { path: &part.path, offset: part.offset, level: 0, budget: &budget })?;
    Some(Value::Map(node.into_fields()))
}

/// Where a value is: on the way to the node that is opened, or at some level below it.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    path: &'a [PathStep],
    offset: usize,
    level: usize,
    budget: &'a Cell<usize>,
}

impl<'a> Place<'a> {
    /// Whether the request has named this value, or a part of it.
    pub(crate) const fn is_on_path(self) -> bool {
        self.level == 0
    }

    /// Whether the node for this place is that of the value itself, and not that of a part.
    pub(crate) const fn is_end_of_path(self) -> bool {
        self.path.is_empty()
    }

    /// Returns the name that the path continues with, and the place of the child with that name.
    pub(crate) fn next_name(self) -> Option<(&'a str, Self)> {
        let [PathStep::Name(name), path @ ..] = self.path else { return None };
        Some((name, Self { path, ..self }))
    }

    /// Returns the place of a key, of which only the text is shown.
    pub(crate) const fn of_key(self) -> Self {
        Self { path: &[], offset: 0, level: WIDTHS.len() - 1, ..self }
    }

    /// Returns the node of a value without children.
    pub(crate) fn leaf(self, kind: &str, text: &str) -> Option<Node> {
        self.path.is_empty().then(|| Node::leaf(kind, text))
    }

    /// Returns the node of a text. `quote` renders a piece of it.
    pub(crate) fn text(self, kind: &str, text: &str, quote: fn(String) -> String) -> Option<Node> {
        let piece = |start, count| quote(text.chars().skip(start).take(count).collect());
        let node = self.piece(kind, text.chars().count(), piece)?;
        Some(Node { step: step_by(text), ..node })
    }

    /// Returns the node of a value that is shown in pieces. `piece` gets a start and a length.
    pub(crate) fn piece(
        self,
        kind: &str,
        size: usize,
        piece: impl FnOnce(usize, usize) -> String,
    ) -> Option<Node> {
        let count = if self.is_on_path() { OPENED_CHARS } else { TEXT_CHARS };
        let next = Some(self.offset + count).filter(|next| *next < size);
        let node = self.leaf(kind, "")?;
        let text = piece(self.offset, count) + if next.is_some() { "…" } else { "" };
        Some(Node { text, size: Some(size), next, ..node })
    }

    /// Begins the node of a value with children, which have keys or names.
    pub(crate) fn keyed(self, kind: &str, size: Option<usize>) -> Parent<'a> {
        let start = match self.path.first() {
            None => self.offset,
            Some(PathStep::Position(position)) => *position,
            Some(PathStep::Name(_)) => 0,
        };
        let mut room = WIDTHS.get(self.level).copied().unwrap_or(0);
        if !self.is_on_path() {
            room = room.min(self.budget.get()).min(size.unwrap_or(room));
            self.budget.set(self.budget.get() - room);
        }
        let node = Node { size, children: Some(Vec::new()), ..Node::leaf(kind, "") };
        Parent { place: self, has_keys: true, start, position: 0, room, node, found: None }
    }

    /// Begins the node of a value whose children have indexes.
    pub(crate) fn indexed(self, kind: &str, size: Option<usize>) -> Parent<'a> {
        let parent = self.keyed(kind, size);
        let index = self.next_name().map(|(name, _)| name.parse().unwrap_or(usize::MAX));
        Parent { has_keys: false, start: index.unwrap_or(parent.start), ..parent }
    }
}

/// A node that is getting its children. On the path it looks for one of them instead.
pub(crate) struct Parent<'a> {
    place: Place<'a>,
    has_keys: bool,
    /// The position of the first child that is needed.
    start: usize,
    position: usize,
    room: usize,
    node: Node,
    found: Option<Node>,
}

impl Parent<'_> {
    /// Returns how many children the caller must leave out.
    pub(crate) const fn skip(&mut self) -> usize {
        self.position = self.start;
        self.start
    }

    /// Offers the next child. Without a label it has its index. Returns whether more are needed.
    pub(crate) fn offer(
        &mut self,
        label: impl FnOnce(Place<'_>) -> Option<Node>,
        open: impl FnOnce(Place<'_>) -> Option<Node>,
    ) -> bool {
        self.offer_boxed(Box::new(label), Box::new(open))
    }

    /// The boxes let all types of children share one compiled copy of this function.
    fn offer_boxed(&mut self, label: NodeMaker<'_>, open: NodeMaker<'_>) -> bool {
        let (place, position) = (self.place, self.position);
        self.position += 1;
        if position < self.start {
            return true;
        }
        if self.room == 0 {
            self.node.next = Some(position);
            return false;
        }
        let Node { text, step, .. } =
            label(place.of_key()).unwrap_or_else(|| Node::leaf("", &position.to_string()));
        if let [wanted, path @ ..] = place.path {
            let name = if let Some(PathStep::Name(name)) = &step { name } else { &text };
            if matches!(wanted, PathStep::Name(wanted) if wanted != name) {
                return true;
            }
            self.found = open(Place { path, ..place });
            return false;
        }
        self.room -= 1;
        let child = open(Place { offset: 0, level: place.level + 1, ..place }).unwrap_or_default();
        let step = step.unwrap_or(PathStep::Position(position));
        self.node.children.get_or_insert_default().push((text, step, child));
        true
    }

    /// Returns this node, or the descendant node to which the path leads.
    pub(crate) fn finish(&mut self) -> Option<Node> {
        if !self.place.path.is_empty() {
            return self.found.take();
        }
        let node = std::mem::take(&mut self.node);
        let shown = node.children.iter().flatten().map(|(key, step, child)| match step {
            PathStep::Name(name) => format!("{name}: {}", child.text),
            PathStep::Position(_) if self.has_keys => format!("{key}: {}", child.text),
            PathStep::Position(_) => child.text.clone(),
        });
        let (before, after) = (self.start > 0, node.next.is_some());
        let [before, after] = [before, after].map(|is_cut| is_cut.then(|| "…".to_owned()));
        let texts: Vec<_> = before.into_iter().chain(shown).chain(after).collect();
        let text = format!("{}({})", node.kind, texts.join(", "));
        Some(node.with_text(&text))
    }
}

type NodeMaker<'a> = Box<dyn FnOnce(Place<'_>) -> Option<Node> + 'a>;

fn step_by(name: &str) -> Option<PathStep> {
    (cut(name) == name).then(|| PathStep::Name(name.into()))
}

fn cut(text: &str) -> String {
    let start = format!("{text:.TEXT_CHARS$}");
    if start.len() < text.len() { start + "…" } else { start }
}

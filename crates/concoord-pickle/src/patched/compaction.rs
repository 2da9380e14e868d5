//! Writes the latest definitions of the nodes as a record without splices.
//!
//! A node goes only if it is released *and* no remaining node contains it. Neither suffices alone.
//! The writer may go on using a node that the record does not contain at present, such as a class.
//! And it releases a class that an object no longer stores as a value, although instances of that
//! class still refer to the node.
//!
//! Each function returns `None` if the nodes are invalid.

use foldhash::HashSet;

use super::nodes::{Form, Node, Nodes};
use super::{Entry, Patch};
use crate::opcodes as op;

pub(super) fn record(nodes: &Nodes<'_>) -> Option<Vec<u8>> {
    let unused = unused(nodes)?;
    let mut record = Patch::first();
    for (&number, Node { form, body, is_released }) in &nodes.0 {
        if unused.contains(&number) {
            continue;
        }
        match form {
            Form::Built { head, tail } => {
                record.add(&Entry::Built { number, head, items: body, tail });
            }
            Form::Pickled { links } => record.pickle(number, links.clone(), body),
        }
        if *is_released {
            record.release(number);
        }
    }
    Some(record.into_bytes())
}

/// Returns the numbers of the released nodes to which no other node leads.
fn unused(Nodes(nodes): &Nodes<'_>) -> Option<HashSet<u32>> {
    let released = nodes.iter().filter(|(_, node)| node.is_released);
    let mut unused: HashSet<_> = released.map(|(number, _)| *number).collect();
    let mut pending = Vec::from_iter(nodes.values().filter(|node| !node.is_released));
    while !unused.is_empty()
        && let Some(node) = pending.pop()
    {
        for number in links(node)? {
            if unused.remove(&number) {
                pending.push(nodes.get(&number)?);
            }
        }
    }
    Some(unused)
}

fn links(node: &Node<'_>) -> Option<Vec<u32>> {
    let fragments = match &node.form {
        Form::Built { head, tail } => [*head, &node.body, *tail],
        Form::Pickled { links } => return Some(links.clone()),
    };
    let mut links = Vec::new();
    for mut fragment in fragments {
        while !fragment.is_empty() {
            if let [op::NODE, number @ ..] = op::take(&mut fragment)? {
                links.push(u32::from_le_bytes(number.try_into().ok()?));
            }
        }
    }
    Some(links)
}

//! A workload that tests references between objects and their cascading removal. Clients
//! concurrently add child objects and remove the parents of those children.
//!
//! The test fails if a child outlives its parent, disappears while its parent exists, or ends up
//! with a new parent that has the name of the removed parent.

use concoord::Value;
use concoord_test::transaction::Outcome;
use concoord_test::{Random, until};

use crate::load::Kind;
use crate::transaction_load::{Call, Caller, History, Workload, numbers};

const PARENTS: u64 = 6;

/// With this many children, the worker needs more than one step to remove the children of a removed
/// parent.
const MANY: u64 = 300;

pub(crate) struct Families;

#[derive(Debug)]
pub(crate) enum Request {
    /// Calls a parent to create `count` children. The call creates the parent if it does not exist.
    Bear {
        number: u64,
        parent: u64,
        count: u64,
    },
    /// Creates a child that refers to the parent, whether or not that parent exists.
    Attach {
        number: u64,
        parent: u64,
    },
    Remove(u64),
    Audit(u64),
}

impl Workload for Families {
    const KIND: Kind = Kind::Families;
    type Request = Request;
    type Reply = Vec<Vec<i64>>;

    fn opening() -> Option<Call> {
        None
    }

    fn choose(number: u64, random: &mut Random) -> Request {
        let parent = random.below(PARENTS);
        match random.below(100) {
            0 => Request::Bear { number, parent, count: MANY },
            1..35 => Request::Bear { number, parent, count: 2 },
            35..70 => Request::Attach { number, parent },
            70..80 => Request::Remove(parent),
            _ => Request::Audit(parent),
        }
    }

    fn is_read_only(request: &Request) -> bool {
        matches!(request, Request::Audit(_))
    }

    fn as_method(request: &Request) -> Call {
        match *request {
            Request::Bear { number, parent, count } => {
                Call::new(&parent, "bear", vec![number.into(), count.into()])
            }
            Request::Attach { number, parent } => {
                Call::new(&format!("child {number}"), "attach", vec![parent.into()])
            }
            Request::Remove(parent) => Call::new(&parent, "leave", vec![]),
            Request::Audit(parent) => Call::new(&parent, "audit", vec![]),
        }
    }

    fn as_steps(request: &Request) -> Vec<Call> {
        let Request::Audit(parent) = *request else { return vec![Self::as_method(request)] };
        ["expected", "found"].map(|method| Call::new(&parent, method, vec![])).into()
    }

    fn reply(_: &Request, results: &[Value]) -> Option<Self::Reply> {
        results.iter().map(numbers).collect()
    }

    fn judge(history: &mut History<Self>, caller: &Caller) -> Result<String, String> {
        let mut audits = 0;
        for each in history {
            if let (Request::Audit(_), Outcome::Committed(both)) = (&each.request, &each.outcome) {
                audits += 1;
                if both[0] != both[1] {
                    return Err(format!("WrongChildren: {each:?}"));
                }
            }
        }
        assert!(audits > 0, "no audit had a reply");
        until("no child is left without its parent", || {
            let missing = caller.call(&Call::new(&0, "missing_parents", vec![]));
            missing.expect("the faults are over") == Value::List(Vec::new())
        });
        Ok(format!("no orphans: {audits} audits"))
    }
}

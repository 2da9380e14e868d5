//! Members race for the values of a unique index, while readers compare both indexes with a scan.

use std::collections::BTreeSet;

use concoord::Value;
use concoord_test::Random;
use concoord_test::transaction::Outcome;

use crate::load::Kind;
use crate::transaction_load::{Call, Caller, History, Workload, numbers};

/// About half of the claims find their value taken.
const MEMBERS: u64 = 30;
const VALUES: u64 = 60;

const READ_PERCENT: u64 = 15;

pub(crate) struct Claims;

#[derive(Debug)]
pub(crate) enum Request {
    Claim {
        number: u64,
        member: u64,
        value: u64,
    },
    /// Reads the index at this position.
    Compare(u64),
}

impl Workload for Claims {
    const KIND: Kind = Kind::Claims;
    type Request = Request;
    type Reply = Vec<Vec<i64>>;

    fn opening() -> Option<Call> {
        None
    }

    fn choose(number: u64, random: &mut Random) -> Request {
        if random.chance(READ_PERCENT) {
            return Request::Compare(random.below(2));
        }
        Request::Claim { number, member: random.below(MEMBERS), value: random.below(VALUES) }
    }

    fn is_read_only(request: &Request) -> bool {
        matches!(request, Request::Compare(_))
    }

    fn as_method(request: &Request) -> Call {
        match *request {
            Request::Claim { number, member, value } => {
                Call::new(&member, "claim", vec![number.into(), value.into()])
            }
            Request::Compare(at) => Call::new(&0, "compare", vec![MEMBERS.into(), at.into()]),
        }
    }

    fn as_steps(request: &Request) -> Vec<Call> {
        let Request::Compare(at) = *request else { return vec![Self::as_method(request)] };
        vec![
            Call::new(&0, "scan", vec![MEMBERS.into(), at.into()]),
            Call::new(&0, "search", vec![at.into()]),
        ]
    }

    fn reply(_: &Request, results: &[Value]) -> Option<Self::Reply> {
        results.iter().map(numbers).collect()
    }

    fn judge(history: &mut History<Self>, caller: &Caller) -> Result<String, String> {
        let stored = (0..MEMBERS).flat_map(|member| {
            let list =
                caller.call(&Call::new(&member, "numbers", vec![])).expect("the faults are over");
            numbers(&list).expect("they are numbers")
        });
        let (stored, mut reads) = (stored.map(i64::cast_unsigned).collect::<BTreeSet<_>>(), 0);
        for each in history {
            let is_right = match (&each.request, &each.outcome) {
                (_, Outcome::Unknown) => true,
                (Request::Claim { number, .. }, outcome) => {
                    stored.contains(number) == (*outcome != Outcome::Aborted)
                }
                (Request::Compare(_), Outcome::Aborted) => false,
                (Request::Compare(_), Outcome::Committed(both)) => {
                    reads += 1;
                    both[0] == both[1]
                        && both[0].iter().step_by(2).is_sorted_by(|one, next| one < next)
                }
            };
            if !is_right {
                return Err(format!("WrongClaim: {each:?}"));
            }
        }
        assert!(reads > 0, "no read had a reply");
        Ok(format!("one owner each: {reads} reads"))
    }
}

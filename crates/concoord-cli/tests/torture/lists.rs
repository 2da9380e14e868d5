//! Transactions that read and append to several lists. Each list is an object, which its first
//! append creates.

use std::collections::HashSet;
use std::mem::discriminant;

use concoord::Value;
use concoord_test::Random;
use concoord_test::list_checker::{Step, check_lists};
use concoord_test::transaction::{Outcome, Transaction};

use crate::load::{CLIENTS, Kind};
use crate::transaction_load::{Call, Caller, History, Workload, numbers};

/// How many lists are in use at a time. They are more than the cache holds.
const LISTS: u64 = 16;

/// After this many transactions a new list replaces the oldest one. That keeps reads short.
const TRANSACTIONS_PER_LIST: u64 = 20;

const STEPS_MAX: u64 = 6;
const READ_ONLY_PERCENT: u64 = 20;
const FAIL_PERCENT: u64 = 20;

pub(crate) struct Lists;

impl Workload for Lists {
    const KIND: Kind = Kind::Lists;
    type Request = Vec<Step>;
    type Reply = Vec<Vec<i64>>;

    fn opening() -> Option<Call> {
        None
    }

    fn choose(number: u64, random: &mut Random) -> Vec<Step> {
        let is_read_only = random.chance(READ_ONLY_PERCENT);
        let mut steps = Vec::new();
        for nth in 0..=random.below(STEPS_MAX) {
            // Older lists are used more often, so that transactions conflict.
            let among = 1 + random.below(LISTS);
            let list = number / TRANSACTIONS_PER_LIST + random.below(among);
            let item = (number * STEPS_MAX + nth).cast_signed();
            let reads = is_read_only || random.chance(40);
            steps.push(if reads { Step::Read { list } } else { Step::Append { list, item } });
        }
        if !is_read_only && random.chance(FAIL_PERCENT) {
            steps.push(Step::Fail);
        }
        steps
    }

    fn is_read_only(steps: &Vec<Step>) -> bool {
        steps.iter().all(|step| matches!(step, Step::Read { .. }))
    }

    fn as_method(steps: &Vec<Step>) -> Call {
        let encode = |step| {
            let (list, method, arguments) = parts(step);
            let (list, method) = (Value::Str(list.to_string()), Value::Str(method.into()));
            Value::List(vec![list, method, Value::List(arguments)])
        };
        let method = if Self::is_read_only(steps) { "run_reads" } else { "run" };
        Call::new(&parts(&steps[0]).0, method, steps.iter().map(encode).collect())
    }

    fn as_steps(steps: &Vec<Step>) -> Vec<Call> {
        let call = |(list, method, arguments)| Call::new(&list, method, arguments);
        steps.iter().map(parts).map(call).collect()
    }

    fn reply(steps: &Vec<Step>, results: &[Value]) -> Option<Vec<Vec<i64>>> {
        if steps.contains(&Step::Fail) || steps.len() != results.len() {
            return None;
        }
        let reads = steps.iter().zip(results).filter(|(step, _)| matches!(step, Step::Read { .. }));
        reads.map(|(_, result)| numbers(result)).collect()
    }

    fn judge(history: &mut History<Self>, caller: &Caller) -> Result<String, String> {
        // A last transaction reads all lists, so that each append has a place in their orders.
        let last = history.iter().flat_map(|it| &it.request).map(|step| parts(step).0).max();
        let request = (0..=last.unwrap_or_default()).map(|list| Step::Read { list }).collect();
        let results = caller.call(&Self::as_method(&request));
        let Ok(Value::List(results)) = results else { panic!("{results:?}") };
        let lists = Self::reply(&request, &results).expect("lists contain numbers");
        let verdict = format!("strictly serializable: {} lists", lists.len());
        let start = history.iter().map(|it| it.end + 1).max().unwrap_or_default();
        let outcome = Outcome::Committed(lists);
        history.push(Transaction { client: CLIENTS, request, start, end: start, outcome });

        let (mut anomalies, mut kinds) = (check_lists(history), HashSet::new());
        anomalies.retain(|anomaly| kinds.insert(discriminant(anomaly)));
        if anomalies.is_empty() { Ok(verdict) } else { Err(format!("{anomalies:?}")) }
    }
}

/// Returns the list, the method and the arguments of a step.
fn parts(step: &Step) -> (u64, &'static str, Vec<Value>) {
    match *step {
        Step::Read { list } => (list, "read", vec![]),
        Step::Append { list, item } => (list, "append", vec![Value::Int(item)]),
        Step::Fail => (0, "fail", vec![]),
    }
}

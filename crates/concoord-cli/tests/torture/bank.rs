//! Jepsen's bank test: transfers between accounts, and reads of all balances.

use concoord::Value;
use concoord_test::Random;
use concoord_test::bank_checker::{Account, Request, check_bank};
use concoord_test::transaction::Outcome;

use crate::load::Kind;
use crate::transaction_load::{Call, Caller, History, Workload, number, numbers};

const ACCOUNTS: u8 = 100;

/// The opening balance of each account, which is also the largest amount of a transfer. As a
/// result, many transfers would overdraw their account.
const OPENING: u8 = 100;

/// A read loads most accounts from the store, so it takes much longer than a transfer.
const READ_PERCENT: u64 = 10;

pub(crate) struct Bank;

impl Workload for Bank {
    const KIND: Kind = Kind::Bank;
    type Request = Request;
    type Reply = Vec<i64>;

    fn opening() -> Option<Call> {
        Some(Call::new(&0, "open_all", vec![count(), Value::Int(OPENING.into())]))
    }

    fn choose(number: u64, random: &mut Random) -> Request {
        if random.chance(READ_PERCENT) {
            return Request::Read;
        }
        let mut account = || usize::try_from(random.below(ACCOUNTS.into())).expect("it is small");
        let (from, to) = (account(), account());
        let amount = 1 + random.below(OPENING.into()).cast_signed();
        Request::Transfer { number: number.cast_signed(), from, to, amount }
    }

    fn is_read_only(request: &Request) -> bool {
        matches!(request, Request::Read)
    }

    fn as_method(request: &Request) -> Call {
        match *request {
            Request::Transfer { number, from, to, amount } => {
                let to = Value::Str(to.to_string());
                Call::new(&from, "transfer", vec![Value::Int(number), to, Value::Int(amount)])
            }
            Request::Read => Call::new(&0, "read_all", vec![count()]),
        }
    }

    fn as_steps(request: &Request) -> Vec<Call> {
        match *request {
            Request::Transfer { number, from, to, amount } => {
                let book = |by| vec![Value::Int(number), Value::Int(by)];
                vec![Call::new(&to, "book", book(amount)), Call::new(&from, "book", book(-amount))]
            }
            Request::Read => (0..ACCOUNTS).map(|name| Call::new(&name, "read", vec![])).collect(),
        }
    }

    fn reply(request: &Request, results: &[Value]) -> Option<Vec<i64>> {
        match request {
            Request::Transfer { .. } => (results == [Value::None, Value::None]).then(Vec::new),
            Request::Read => results.iter().map(number).collect(),
        }
    }

    fn judge(history: &mut History<Self>, caller: &Caller) -> Result<String, String> {
        // A single call, because transfers without a reply may still take effect.
        let audit = caller.call(&Call::new(&0, "audit_all", vec![count()]));
        let Ok(Value::List(audit)) = audit else { panic!("{audit:?}") };
        let account = |value| {
            let mut booked = numbers(value).expect("an account has only numbers");
            Account { balance: booked.pop().expect("the balance is last"), booked }
        };
        let accounts: Vec<Account> = audit.iter().map(account).collect();
        check_bank(OPENING.into(), history, &accounts).map_err(|anomaly| format!("{anomaly:?}"))?;
        let reads = history.iter().filter(|it| it.request == Request::Read);
        let reads = reads.filter(|it| matches!(it.outcome, Outcome::Committed(_))).count();
        assert!(reads > 0, "no read had a reply");
        Ok(format!("same total: {reads} reads"))
    }
}

fn count() -> Value {
    Value::Int(ACCOUNTS.into())
}

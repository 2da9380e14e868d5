//! Checks a history of transfers between accounts, as Jepsen's bank test does.
//!
//! Each account lists the transfers that it has booked. So the final state shows which of those
//! without a reply have taken effect, and the balances must then be exact.
//!
//! Each read of all accounts must have the same total and no negative balance. Both accounts must
//! have booked an acknowledged transfer once, and neither an aborted one.

use std::collections::HashMap;

use crate::transaction::{Outcome, Transaction};

/// What a client asks of the bank.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Each transfer has its own `number`.
    Transfer { number: i64, from: usize, to: usize, amount: i64 },
    /// Returns the balances of all accounts.
    Read,
}

/// A request with the balances that it has read.
pub type BankTransaction = Transaction<Request, Vec<i64>>;

/// The final state of an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub balance: i64,
    /// The numbers of the transfers that it has booked.
    pub booked: Vec<i64>,
}

/// What a bank must never do. `line` is a position in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Anomaly {
    WrongTotal {
        line: usize,
        total: i64,
    },
    NegativeRead {
        line: usize,
        account: usize,
    },
    /// These accounts have booked the transfer, which does not fit its outcome.
    WrongBookings {
        line: usize,
        accounts: Vec<usize>,
    },
    /// An account has booked a transfer that is not in the history.
    UnknownBooking {
        number: i64,
    },
    /// The final balance is negative, or does not follow from the transfers.
    WrongBalance {
        account: usize,
        balance: i64,
        expected: i64,
    },
}

/// Checks a history and the final accounts, each of which began with the balance `opening`.
pub fn check_bank(
    opening: i64,
    history: &[BankTransaction],
    accounts: &[Account],
) -> Result<(), Anomaly> {
    let mut expected = vec![opening; accounts.len()];
    let total: i64 = expected.iter().sum();
    let mut bookings: HashMap<i64, Vec<usize>> = HashMap::new();
    for (nth, account) in accounts.iter().enumerate() {
        account.booked.iter().for_each(|number| bookings.entry(*number).or_default().push(nth));
    }
    check_reads(history, total)?;
    for (line, transaction) in history.iter().enumerate() {
        let Request::Transfer { number, from, to, amount } = transaction.request else { continue };
        let accounts = bookings.remove(&number).unwrap_or_default();
        match transaction.outcome {
            Outcome::Committed(_) | Outcome::Unknown
                if accounts == [from.min(to), from.max(to)] =>
            {
                expected[from] -= amount;
                expected[to] += amount;
            }
            Outcome::Aborted | Outcome::Unknown if accounts.is_empty() => {}
            _ => return Err(Anomaly::WrongBookings { line, accounts }),
        }
    }
    if let Some(number) = bookings.into_keys().min() {
        return Err(Anomaly::UnknownBooking { number });
    }
    for (account, (Account { balance, .. }, expected)) in accounts.iter().zip(expected).enumerate()
    {
        if *balance != expected || expected < 0 {
            return Err(Anomaly::WrongBalance { account, balance: *balance, expected });
        }
    }
    Ok(())
}

/// A wrong total is reported before any negative balance, so the anomaly of a broken bank does not depend on timing.
fn check_reads(history: &[BankTransaction], expected: i64) -> Result<(), Anomaly> {
    let mut reads = Vec::new();
    for (line, transaction) in history.iter().enumerate() {
        if let (Request::Read, Outcome::Committed(balances)) =
            (transaction.request, &transaction.outcome)
        {
            let total = balances.iter().sum();
            if total != expected {
                return Err(Anomaly::WrongTotal { line, total });
            }
            reads.push((line, balances));
        }
    }
    for (line, balances) in reads {
        if let Some(account) = balances.iter().position(|balance| *balance < 0) {
            return Err(Anomaly::NegativeRead { line, account });
        }
    }
    Ok(())
}

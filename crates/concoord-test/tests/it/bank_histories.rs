//! Tests the checker of transfers with histories that are known to be right or wrong.

use concoord_test::bank_checker::{Account, Anomaly, BankTransaction, Request, check_bank};
use concoord_test::transaction::Outcome::{self, Aborted, Committed, Unknown};

const DONE: Outcome<Vec<i64>> = Committed(Vec::new());

/// Transfer 7, from the second of two accounts to the first.
fn transfer(amount: i64, outcome: Outcome<Vec<i64>>) -> BankTransaction {
    let request = Request::Transfer { number: 7, from: 1, to: 0, amount };
    BankTransaction { client: 0, request, start: 0, end: 1, outcome }
}

fn read(balances: [i64; 2]) -> BankTransaction {
    let outcome = Committed(balances.into());
    BankTransaction { client: 0, request: Request::Read, start: 0, end: 1, outcome }
}

/// Checks two accounts that began with 10.
fn check(history: &[BankTransaction], accounts: [(i64, &[i64]); 2]) -> Result<(), Anomaly> {
    let accounts = accounts.map(|(balance, booked)| Account { balance, booked: booked.into() });
    check_bank(10, history, &accounts)
}

const BEFORE: [(i64, &[i64]); 2] = [(10, &[]), (10, &[])];
const AFTER: [(i64, &[i64]); 2] = [(13, &[7]), (7, &[7])];

fn booked_by(accounts: &[usize]) -> Result<(), Anomaly> {
    Err(Anomaly::WrongBookings { line: 0, accounts: accounts.into() })
}

#[test]
fn each_read_has_the_total_and_no_negative_balance() {
    let with_read = |balances| check(&[transfer(3, DONE), read(balances)], AFTER);
    assert_eq!(with_read([10, 10]), Ok(()));
    assert_eq!(with_read([13, 7]), Ok(()));
    assert_eq!(with_read([13, 10]), Err(Anomaly::WrongTotal { line: 1, total: 23 }));
    assert_eq!(with_read([21, -1]), Err(Anomaly::NegativeRead { line: 1, account: 1 }));
}

#[test]
fn acknowledged_transfer_is_booked_once() {
    let history = [transfer(3, DONE)];
    assert_eq!(check(&history, BEFORE), booked_by(&[]));
    assert_eq!(check(&history, [(16, &[7, 7]), (4, &[7, 7])]), booked_by(&[0, 0, 1, 1]));
}

#[test]
fn aborted_transfer_is_not_booked() {
    assert_eq!(check(&[transfer(3, Aborted)], BEFORE), Ok(()));
    assert_eq!(check(&[transfer(3, Aborted)], AFTER), booked_by(&[0, 1]));
    assert_eq!(check(&[], AFTER), Err(Anomaly::UnknownBooking { number: 7 }));
}

#[test]
fn uncertain_transfer_is_booked_by_both_accounts_or_by_none() {
    let history = [transfer(3, Unknown)];
    assert_eq!(check(&history, BEFORE), Ok(()));
    assert_eq!(check(&history, AFTER), Ok(()));
    assert_eq!(check(&history, [AFTER[0], BEFORE[1]]), booked_by(&[0]));
}

#[test]
fn final_balances_follow_from_the_transfers_and_are_not_negative() {
    let wrong = |account, balance, expected| Anomaly::WrongBalance { account, balance, expected };
    assert_eq!(check(&[transfer(3, DONE)], [(14, &[7]), (6, &[7])]), Err(wrong(0, 14, 13)));
    assert_eq!(check(&[transfer(11, DONE)], [(21, &[7]), (-1, &[7])]), Err(wrong(1, -1, -1)));
}

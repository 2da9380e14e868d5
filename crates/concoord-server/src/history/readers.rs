//! The queries of clients: checks their rights, and lets them take turns.
//!
//! A query is a call of [`Operation::ReadHistory`]. The core treats it as a read, and returns nothing.
//! By then this replica has applied all calls that were answered before. So the server holds that
//! reply back, and sends a page in its place. The records of those calls may still wait for a slow
//! method. If that takes too long, the page says where they begin.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use concoord_auth::{Identity, Right};
use concoord_protocol::call::{ObjectName, Outcome, Refusal};
use concoord_protocol::classes::{Intent, Interfaces};
use concoord_protocol::history_query::{HistoryStatus, Page, Query, no_history};
use concoord_protocol::limits::NAME_BYTES_MAX;
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{Arguments, Value};
use tokio::sync::Mutex;

use super::handle::History;
use super::scanner::{Selection, stop_before};
use crate::access::Authorizer;
use crate::node::replica_handle::ReplicaHandle;

/// Maximum unanswered queries of the clients with one name.
const CLIENT_QUERIES_MAX: usize = 256;

/// Maximum bytes of the arguments of a query, which has three names.
const QUERY_BYTES_MAX: usize = 4 * NAME_BYTES_MAX;

pub(crate) struct HistoryReaders {
    history: Option<Rc<History>>,
    replica: ReplicaHandle,
    address: String,
    /// By client name. Only one query of each name is in the queue of the threads.
    turns: RefCell<HashMap<Option<String>, Rc<Mutex<()>>>>,
}

impl HistoryReaders {
    pub(crate) fn new(
        history: Option<Rc<History>>,
        replica: ReplicaHandle,
        address: String,
    ) -> Self {
        Self { history, replica, address, turns: RefCell::default() }
    }

    pub(crate) fn status(&self) -> HistoryStatus {
        let status = self.replica.status_without_digest();
        let members = status.view.into_iter().flat_map(|it| it.members);
        HistoryStatus {
            usage: self.history.as_deref().filter(|_| status.ready).map(History::usage),
            members: members.filter(|(it, _)| !it.witness).map(|(it, _)| it.address).collect(),
        }
    }

    /// Decodes the arguments of a call.
    pub(crate) fn parse(arguments: &[u8]) -> Result<Query, Refusal> {
        let short = Some(arguments).filter(|it| it.len() <= QUERY_BYTES_MAX);
        let query = short.and_then(|it| Query::from_arguments(&Arguments::decode(it).ok()?));
        query.ok_or_else(|| Refusal::Malformed("a name, time or position is invalid".into()))
    }

    /// Answers a query that the core has confirmed as a read.
    pub(crate) async fn read(&self, query: Query, client: &Authorizer) -> Result<Outcome, Refusal> {
        let selection = self.select(query, client)?;
        let Some(history) = &self.history else {
            return Ok(self.lacks_history("it was started with --history 0"));
        };
        let end = self.replica.history_end();
        let name = client.identity().client_name().map(str::to_owned);
        let turn = Rc::clone(self.turns.borrow_mut().entry(name).or_default());
        if Rc::strong_count(&turn) > 1 + CLIENT_QUERIES_MAX {
            return Err(Refusal::TooManyCalls);
        }
        let is_complete = history.reach(end).await;
        let complete_until_ms = self.replica.history_held_since_ms().filter(|_| !is_complete);
        let after = selection.query.after;
        let _turn = turn.lock().await;
        let Some(mut page) = history.read(selection).await else {
            return Ok(self.lacks_history("its thread has failed; see the log of the replica"));
        };
        // The position is from a replica whose worker is ahead of this one.
        if let Some(after) = after.filter(|after| page.latest < *after && *after < end) {
            (page.next, page.latest, page.is_lost) = (Some(after), after, false);
        }
        stop_before(self.replica.history_settled(), after, &mut page);
        let page = Page { complete_until_ms, replica: self.address.clone(), ..page };
        Ok(Outcome::Returned(page.to_value().encode().expect("it is flat")))
    }

    /// Finds the class of a query, and checks the right for its object if it names one.
    fn select(&self, mut query: Query, client: &Authorizer) -> Result<Selection, Refusal> {
        let interfaces = self.replica.interfaces();
        if query.class.is_some() || query.name.is_some() {
            let class = self.dotted(&query.class.unwrap_or_default(), &interfaces)?;
            if let Some(name) = query.name.clone() {
                let object = ObjectName { class: class.clone(), name };
                let right =
                    client.check_right(Right::Admin, &object, Operation::ReadHistory.method());
                right.map_err(|denial| Refusal::Denied(denial.to_string()))?;
            }
            query.class = Some(class);
        }
        let identity = client.identity();
        let rights = match (identity, identity.check_all(Right::Admin)) {
            (Identity::Client { rights, .. }, Err(missing)) => {
                // Without any such right, an empty list would hide the reason.
                if rights.iter().all(|(right, _)| right != Right::Admin) {
                    return Err(Refusal::Denied(missing.to_string()));
                }
                Some(rights.clone())
            }
            _ => None,
        };
        Ok(Selection { query, classes: interfaces, rights })
    }

    /// Returns the present name of a class. An unknown dotted name may be that of a removed one.
    fn dotted(&self, class: &str, interfaces: &Interfaces) -> Result<String, Refusal> {
        if class.is_empty() || class.contains('.') {
            return Ok(self
                .replica
                .with_names(class, |names| names.take(1).map(|it| it.dotted).collect()));
        }
        let found = interfaces.find(class, Intent::Use);
        found.map(|it| it.class.clone()).map_err(|it| Refusal::NoSuchObject(it.to_string()))
    }

    fn lacks_history(&self, reason: &str) -> Outcome {
        let text = format!("the replica at {} keeps no history: {reason}", self.address);
        let exception = Value::Exception(Box::new(no_history(text)));
        Outcome::Raised(exception.encode().expect("it is flat"))
    }
}

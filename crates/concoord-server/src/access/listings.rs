//! Lists objects for a client that may read only some of them.
//!
//! The core knows no rights, and a page must not tell the client where unreadable names are. So the
//! server reads pages in the client's place, until one has readable names or the list ends. It
//! returns only these names. Each read is limited, so other calls run in between.
//!
//! The server skips to the literal start of the next pattern. So only a pattern such as `*-eu` makes
//! it read many names in vain.
//!
//! Its reads have sequence numbers with the bit [`OWN`]. No reply with that bit reaches the client
//! unfiltered, whichever numbers the client uses itself.

use std::cell::RefCell;
use std::collections::HashMap;

use concoord_auth::{NamedClass, Right, Rights};
use concoord_protocol::call::{Call, ObjectName, Outcome, Refusal};
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::operation::Operation;
use concoord_protocol::search::{self, PAGE_NAMES_MAX, Search};
use concoord_protocol::value::{Arguments, Value};

use crate::node::replica_handle::ReplicaHandle;

const OWN: u64 = 1 << 63;

/// A client sees the name of an object if it may describe the object.
pub(super) const NEEDED_METHOD: &str = Operation::Describe.method();

/// Returns the methods of which a client needs one to see an object of this class in a list. The
/// metrics of jobs name each queue whose `counts` the client may read.
fn revealing_methods(class: &str) -> &'static [&'static str] {
    if class == "concoord.object.jobs.Jobs" { &[NEEDED_METHOD, "counts"] } else { &[NEEDED_METHOD] }
}

/// The unfinished lists of one connection.
pub(super) struct Listings {
    rights: Rights,
    replica: ReplicaHandle,
    /// By the number of their reads. Each one has an open read, and the core limits those.
    open: RefCell<HashMap<u64, Listing>>,
}

struct Listing {
    call: Call,
    search: Search,
    /// How many names the client wants.
    limit: usize,
}

/// What follows from an answer of the core.
pub(crate) enum Filtered {
    /// The client gets this.
    Answer(Answer),
    /// The core gets this read.
    Continue(Request),
    /// Nobody waits for it.
    Dropped,
}

impl Listings {
    pub(super) fn new(rights: Rights, replica: ReplicaHandle) -> Self {
        Self { rights, replica, open: RefCell::default() }
    }

    /// Returns the request that the core gets for one of the client.
    pub(super) fn forward(&self, request: Request) -> Request {
        if let Request::Cancel(call) = &request {
            self.open.borrow_mut().remove(&(call.sequence | OWN));
        }
        let Request::Call(call) = request else { return request };
        if call.method != Operation::ListObjects.method() {
            return Request::Call(call);
        }
        let search = search_of(&call);
        // With `received`, the read would enter the log.
        let call = Call { received: Vec::new(), arguments: bytes::Bytes::new(), ..call };
        self.read(Listing { call, limit: search.limit, search })
    }

    /// Returns the read of the next page.
    fn read(&self, mut listing: Listing) -> Request {
        let (class, after) = listing.search.position();
        let start = self.replica.with_names(class, |names| {
            let start = |class: NamedClass<'_>| {
                let methods = revealing_methods(class.dotted).iter();
                methods.filter_map(|method| self.rights.next_start(class, after, method)).min()
            };
            names.filter_map(start).min()
        });
        listing.search.skip_before(start);
        let arguments = listing.search.to_arguments().encode().expect("they are flat");
        let read =
            Call { sequence: listing.call.sequence | OWN, arguments, ..listing.call.clone() };
        self.open.borrow_mut().insert(read.sequence, listing);
        Request::Call(read)
    }

    /// Takes an answer of the core.
    pub(super) fn filter(&self, answer: Answer) -> Filtered {
        let Answer::Reply { sequence: number @ OWN.., outcome } = answer else {
            return Filtered::Answer(answer);
        };
        let Some(mut listing) = self.open.borrow_mut().remove(&number) else {
            return Filtered::Dropped;
        };
        let sequence = listing.call.sequence;
        let reply = |outcome| Filtered::Answer(Answer::Reply { sequence, outcome });
        let Outcome::Returned(page) = outcome else { return reply(outcome) };
        // A large limit tells the end of the list from a full page.
        let count = std::mem::replace(&mut listing.search.limit, usize::MAX);
        let page = Value::decode(&page).ok().and_then(|page| listing.search.advance(&page));
        let Some(mut objects) = page else {
            return reply(Outcome::Refused(Refusal::Malformed("two calls have one number".into())));
        };
        objects.retain(|object| self.is_readable(object));
        if objects.is_empty() && listing.search.limit > 0 {
            listing.search.limit = PAGE_NAMES_MAX.min(2 * count);
            return Filtered::Continue(self.read(listing));
        }
        objects.truncate(listing.limit);
        reply(Outcome::Returned(search::page(objects).encode().expect("it is flat")))
    }

    fn is_readable(&self, ObjectName { class, name }: &ObjectName) -> bool {
        self.replica.with_names(class, |names| {
            let is_allowed = |class: &NamedClass<'_>| {
                let mut methods = revealing_methods(class.dotted).iter();
                methods.any(|method| self.rights.allows(Right::Read, *class, name, method))
            };
            names.filter(is_allowed).count() > 0
        })
    }
}

/// Returns what a call of [`Operation::ListObjects`] asks for.
pub(super) fn search_of(call: &Call) -> Search {
    Search::from_arguments(&Arguments::decode(&call.arguments).unwrap_or_default())
}

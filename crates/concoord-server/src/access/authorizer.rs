//! Decides which requests of a client reach the replica.

use std::cell::RefCell;

use concoord_auth::{Identity, MissingRight, NamedClass, Right, Scope, SessionPasswords};
use concoord_protocol::call::{
    Access, Call, ObjectName, Outcome, Refusal, SessionId, SessionPassword,
};
use concoord_protocol::events::EventFilter;
use concoord_protocol::facet::{ALL_STORED, Facet, Reach};
use concoord_protocol::limits::{METHOD_BYTES_MAX, NAME_BYTES_MAX};
use concoord_protocol::message::{AdminResponse, Answer, EVENTS, Request};
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction;
use concoord_protocol::value::{Exception, Value};

use super::listings::{Filtered, Listings, NEEDED_METHOD, search_of};
use super::searched_fields::{self, HIDES_DEFAULTS, IS_RESTRICTED, SearchedFields};
use super::watchers;
use crate::node::replica_handle::ReplicaHandle;
use crate::storage::Unerasable;

/// Maximum bytes of the arguments of a search, which has four names.
const SEARCH_BYTES_MAX: usize = 5 * NAME_BYTES_MAX;

/// The identity of one client connection, and the sessions that it may use.
pub(crate) struct Authorizer {
    identity: Identity,
    replica: ReplicaHandle,
    /// The sessions that were opened on this connection, or resumed with their password.
    sessions: RefCell<Vec<SessionId>>,
    /// `None` if the client may read all objects.
    listings: Option<Listings>,
}

/// Why a request is not allowed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Denial {
    #[error(transparent)]
    MissingRight(#[from] MissingRight),
    #[error(
        "client {0} is not an operator, and this request needs the cluster key: run the command as \
         the user of a replica, or copy the key with `concoord key show | ssh HOST concoord key add`"
    )]
    NotOperator(String),
    #[error("only a replica may connect as a peer")]
    NotReplica,
    #[error("session {0} belongs to another client")]
    ForeignSession(SessionId),
    #[error("the name of an object has at most {NAME_BYTES_MAX} bytes")]
    LongName,
    #[error("the name of a method has at most {METHOD_BYTES_MAX} bytes")]
    LongMethod,
    #[error("nothing was erased: {0}")]
    Unerasable(#[from] Unerasable),
}

impl Authorizer {
    pub(crate) fn new(identity: Identity, replica: ReplicaHandle) -> Self {
        let listings = match &identity {
            Identity::Client { rights, .. } if identity.check_all(Right::Read).is_err() => {
                Some(Listings::new(rights.clone(), replica.clone()))
            }
            Identity::Client { .. } | Identity::Replica | Identity::Operator(_) => None,
        };
        Self { identity, replica, sessions: RefCell::default(), listings }
    }

    /// Returns what the core gets for a request that has passed [`Self::check`].
    pub(crate) fn forward(&self, mut request: Request) -> Request {
        if let Request::Call(call) = &mut request
            && self.identity.client_name().is_some()
            && let Some(flag) = self.limit_of_fields(call)
        {
            searched_fields::mark(call, flag);
        }
        if let Request::Call(call) = &mut request
            && call.method == Operation::Watch.method()
            && self.identity.client_name().is_some()
            && self
                .check_right(Right::Admin, &call.object, Operation::ReadHistory.method())
                .is_err()
        {
            watchers::restrict(call);
        }
        match &self.listings {
            Some(listings) => listings.forward(request),
            None => request,
        }
    }

    /// Checks an answer of the core, before the client gets it.
    pub(crate) fn filter(&self, answer: Answer) -> Filtered {
        match &self.listings {
            Some(listings) => listings.filter(answer),
            None => Filtered::Answer(answer),
        }
    }

    pub(crate) const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Records that a session was opened on this connection. Returns its password.
    pub(crate) fn open_session(&self, session: SessionId) -> Option<SessionPassword> {
        self.sessions.borrow_mut().push(session);
        Some(SessionPassword(self.passwords()?.compute(session.0, &self.identity)))
    }

    /// Lets this connection use a session that was opened on an earlier one.
    pub(crate) fn resume_session(
        &self,
        session: SessionId,
        password: SessionPassword,
    ) -> Result<(), Denial> {
        // A witness can't check the password. Its welcome sends the client to the leader.
        let Some(passwords) = self.passwords() else { return Ok(()) };
        // A restore draws a new secret. The client of an earlier session can only learn that it has ended.
        if !self.replica.predates_restore(session)
            && !passwords.is_valid(&password.0, session.0, &self.identity)
        {
            return Err(Denial::ForeignSession(session));
        }
        self.sessions.borrow_mut().push(session);
        Ok(())
    }

    fn passwords(&self) -> Option<SessionPasswords> {
        self.replica.session_secret().map(SessionPasswords::new)
    }

    pub(crate) fn check(&self, request: &Request) -> Result<(), Denial> {
        match request {
            Request::Open
            | Request::Interface(_)
            | Request::CancelEvents(_)
            | Request::ClassNames
            | Request::Window
            | Request::ReadAtFollowers
            | Request::History
            | Request::Status
            | Request::Disk
            | Request::Storage
            | Request::Host
            | Request::Tokens
            | Request::Retention
            | Request::Quotas => Ok(()),
            Request::Activity | Request::Differences => Ok(self.identity.check_all(Right::Read)?),
            Request::Events(_, poll) if poll.filter == EventFilter::Class => {
                self.check_class(&poll.object)
            }
            Request::Events(_, poll) => self.check_right(Right::Read, &poll.object, EVENTS),
            Request::Call(call) => {
                self.check_session(call.session)?;
                self.check_call(call)?;
                if call.method == Operation::Erase.method() {
                    self.replica.check_erasure()?;
                }
                Ok(())
            }
            Request::Cancel(call) | Request::Deadline(call, _) => self.check_session(call.session),
            Request::KeepAlive(session)
            | Request::Acknowledge { session, .. }
            | Request::Close(session) => self.check_session(*session),
            Request::Admin(_)
            | Request::Backup
            | Request::Tables(_)
            | Request::Keys(_)
            | Request::LastCheckpoint
            | Request::TryCode(_) => self.check_operator(),
        }
    }

    fn check_session(&self, session: SessionId) -> Result<(), Denial> {
        if self.sessions.borrow().contains(&session) {
            Ok(())
        } else {
            Err(Denial::ForeignSession(session))
        }
    }

    fn check_operator(&self) -> Result<(), Denial> {
        self.identity.client_name().map_or(Ok(()), |name| Err(Denial::NotOperator(name.into())))
    }

    fn check_call(&self, call: &Call) -> Result<(), Denial> {
        // Operators may call everything.
        if self.identity.client_name().is_none() {
            return Ok(());
        }
        match self.replica.access(call) {
            Access::Read | Access::Write if call.method == ALL_STORED => {
                self.check_right(Right::Admin, &call.object, Operation::Inspect.method())
                    .or_else(|_| self.check_all_attributes(&call.object))?;
            }
            Access::Read | Access::Write if let Some(facet) = Facet::of(&call.method) => {
                self.check_facet(&call.object, facet)?;
            }
            Access::Public => {}
            Access::Read => self.check_right(Right::Read, &call.object, &call.method)?,
            Access::ReadClass => {
                self.check_class(&call.object)?;
                self.check_searched_fields(call)?;
            }
            Access::Write => self.check_right(Right::Call, &call.object, &call.method)?,
            Access::Reset | Access::Inspect => {
                self.check_right(Right::Admin, &call.object, &call.method)?;
            }
            Access::Edit => self.check_right(Right::Edit, &call.object, &call.method)?,
            Access::List if call.method == Operation::ListObjects.method() => {
                self.check_search(call)?;
            }
            Access::List => self.identity.check_all(Right::Read)?,
            Access::Quotas | Access::Operate => self.identity.check_all(Right::Admin)?,
            Access::Revoke | Access::Code | Access::Clock => self.check_operator()?,
            // The replica refuses a transaction whose calls can't be read.
            Access::Inner => transaction::calls(call)
                .iter()
                .flatten()
                .try_for_each(|inner| self.check_inner_call(inner))?,
        }
        // The outcome of a guarded call reveals whether that lock is held.
        match &call.guard {
            Some(guard) => self.check_right(Right::Read, &guard.object, "acquire"),
            None => Ok(()),
        }
    }

    fn check_inner_call(&self, call: &Call) -> Result<(), Denial> {
        // `forward` marks no call inside of a transaction, so this one may show defaults.
        if call.method == ALL_STORED {
            self.check_all_attributes(&call.object)?;
        }
        self.check_call(call)
    }

    fn check_facet(&self, object: &ObjectName, facet: Facet<'_>) -> Result<(), Denial> {
        let sees_state = || self.check_right(Right::Admin, object, Operation::Inspect.method());
        if facet.reach == Reach::Stored && sees_state().is_ok() {
            return Ok(());
        }
        let right = if facet.is_read_only() { Right::Read } else { Right::Call };
        self.check_right(right, object, facet.name)?;
        self.check_right(Right::Attributes, object, facet.name)
    }

    /// A client may read all attributes of an object at once if it may read each possible one.
    fn check_all_attributes(&self, object: &ObjectName) -> Result<(), Denial> {
        [Right::Read, Right::Attributes].into_iter().try_for_each(|right| {
            self.check_names(object, |class| {
                let scope = Scope { class, object: Some(&object.name), method: None };
                self.identity.check_scope(right, scope)
            })
        })
    }

    /// A search may read an attribute if the client may read that attribute of each object.
    fn check_searched_fields(&self, call: &Call) -> Result<(), Denial> {
        match SearchedFields::of(call) {
            Some(fields) if !self.sees_all_states(&call.object) => {
                self.check_attributes(&call.object, &fields)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn check_attributes(&self, object: &ObjectName, fields: &SearchedFields) -> Result<(), Denial> {
        let check = |name| self.check_each_object(Right::Attributes, object, name);
        match fields {
            SearchedFields::All => check(None),
            SearchedFields::Named(names) => names.iter().try_for_each(|name| check(Some(name))),
        }
    }

    /// Returns the flag that tells the worker what an allowed call must not show of its fields.
    fn limit_of_fields(&self, call: &Call) -> Option<&'static str> {
        if call.method == ALL_STORED {
            return self.check_all_attributes(&call.object).is_err().then_some(HIDES_DEFAULTS);
        }
        let fields = SearchedFields::of(call)?;
        if !self.sees_all_states(&call.object) {
            return Some(IS_RESTRICTED);
        }
        self.check_attributes(&call.object, &fields).is_err().then_some(HIDES_DEFAULTS)
    }

    /// Whether the client may see the whole state of each object of the class of `object`.
    fn sees_all_states(&self, object: &ObjectName) -> bool {
        self.check_each_object(Right::Admin, object, Some(Operation::Inspect.method())).is_ok()
    }

    /// Any client may list objects, and gets those that it may read. But if it asks whether another
    /// one exists, "no" might be wrong.
    fn check_search(&self, call: &Call) -> Result<(), Denial> {
        if call.arguments.len() > SEARCH_BYTES_MAX {
            return Err(Denial::LongName);
        }
        let search = search_of(call);
        let object = ObjectName { class: search.class, name: search.prefix };
        if search.is_exact { self.check_right(Right::Read, &object, NEEDED_METHOD) } else { Ok(()) }
    }

    pub(crate) fn check_right(
        &self,
        right: Right,
        object: &ObjectName,
        method: &str,
    ) -> Result<(), Denial> {
        if method.len() > METHOD_BYTES_MAX {
            return Err(Denial::LongMethod);
        }
        self.check_names(object, |class| self.identity.check(right, class, &object.name, method))
    }

    fn check_class(&self, object: &ObjectName) -> Result<(), Denial> {
        self.check_each_object(Right::Read, object, None)
    }

    /// Checks a right for all objects of the class of `object`: for one method, or for all methods.
    fn check_each_object(
        &self,
        right: Right,
        object: &ObjectName,
        method: Option<&str>,
    ) -> Result<(), Denial> {
        if method.is_some_and(|method| method.len() > METHOD_BYTES_MAX) {
            return Err(Denial::LongMethod);
        }
        self.check_names(object, |class| {
            self.identity.check_scope(right, Scope { class, object: None, method })
        })
    }

    fn check_names(
        &self,
        object: &ObjectName,
        check: impl Fn(NamedClass<'_>) -> Result<(), MissingRight>,
    ) -> Result<(), Denial> {
        // Limit the length of the names first: a denial copies them into the audit log.
        if object.name.len().max(object.class.len()) > NAME_BYTES_MAX {
            return Err(Denial::LongName);
        }
        // A right for any name of the class counts. A denial shows the present one.
        Ok(self.replica.with_names(&object.class, |names| {
            names.map(check).reduce(|first, other| other.or(first)).expect("a class has a name")
        })?)
    }
}

impl Denial {
    /// Returns the answer to the denied request; `None` if the connection must be closed.
    pub(crate) fn answer(&self, request: &Request) -> Option<Answer> {
        let text = self.to_string();
        // No right would help with a long name, so the client gets the same error as an operator.
        let refusal =
            if matches!(self, Self::LongName) { Refusal::NoSuchObject } else { Refusal::Denied };
        match (self, request) {
            (Self::ForeignSession(_), _) => None,
            (Self::Unerasable(_), Request::Call(call)) => {
                let error = Value::Exception(Box::new(Exception::builtin("RuntimeError", text)));
                let outcome = Outcome::Raised(error.encode().expect("it is flat"));
                Some(Answer::Reply { sequence: call.sequence, outcome })
            }
            (_, Request::Call(call)) => {
                let outcome = Outcome::Refused(refusal(text));
                Some(Answer::Reply { sequence: call.sequence, outcome })
            }
            (_, Request::Activity) => Some(Answer::Activity(Err(refusal(text)))),
            (_, Request::Differences) => Some(Answer::Differences(Err(refusal(text)))),
            (_, Request::Events(number, _)) => {
                Some(Answer::Events(*number, Outcome::Refused(refusal(text))))
            }
            _ => Some(Answer::Admin(AdminResponse::Refused(text))),
        }
    }
}

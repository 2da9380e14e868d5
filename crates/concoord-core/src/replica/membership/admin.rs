//! Requests of operators: changing the members, choosing the leader, and continuing alone.
//!
//! The replica that receives a request answers it once its own view contains the change. Until then
//! it repeats the request to the leader, at intervals. So a request survives lost messages and
//! changes of the leader. A leader drops requests that are no longer repeated.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `remove_leader.txt`: an operator removes the leader
//! - `force_solo.txt`: an operator makes a replica continue alone
//! - `forks.txt`: two operators make different replicas continue alone

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::call::ConnectionId;
use concoord_protocol::limits::{ADMIN_REQUESTS_MAX, MEMBERS_MAX};
use concoord_protocol::message::{AdminRequest, AdminResponse, MemberSelector, Welcome};
use concoord_protocol::view::{Member, Role, View};

use crate::replica::base::Facts;
use crate::replica::events::Config;
use crate::replica::readiness::{NotReady, text};

/// After this many refused connections, no replica is at the address to be added.
const REFUSALS_MAX: u32 = 3;

/// The transfer of leadership to a chosen voter is given up after this many election timeouts, because
/// calls wait during each attempt.
const LEAD_TIMEOUTS_MAX: u32 = 3;

/// The requests of the operators that are connected here.
#[derive(Default)]
pub(super) struct AdminRequests(BTreeMap<ConnectionId, OpenRequest>);

pub(super) struct OpenRequest {
    /// The request. It names members by id.
    pub(super) request: AdminRequest,
    /// The address of the member.
    name: String,
    since: Duration,
    /// Whether a leader may have received the request, so that it may still take effect.
    pub(super) may_take_effect: bool,
    /// The last status that was reported to the operator.
    last_status: String,
    /// Only for a replica to be added: its answer to our greeting, and how connections to it have
    /// failed.
    welcome: Option<Welcome>,
    refusals: u32,
    silent: bool,
}

/// The progress of a request.
pub(super) enum RequestProgress {
    /// Tell the operator.
    Respond(AdminResponse),
    /// The leader must carry out the request.
    AskLeader,
}

impl OpenRequest {
    /// Starts a request: looks up the member by its id or address. Returns the response if there is
    /// nothing to wait for.
    pub(super) fn new(request: &AdminRequest, facts: Facts<'_>) -> Result<Self, AdminResponse> {
        let view = facts.view();
        // Name the member by its id: another replica may get the address before the request ends.
        let (request, address) = match request {
            AdminRequest::Remove(who) => {
                let Member { id, address, .. } = find_member(who, view)?;
                (AdminRequest::Remove(MemberSelector::Id(*id)), address)
            }
            AdminRequest::Promote(who) => {
                let Member { id, address, .. } = find_member(who, view)?;
                (AdminRequest::Promote(MemberSelector::Id(*id)), address)
            }
            AdminRequest::Lead(who) => {
                let Member { id, address, .. } = find_member(who, view)?;
                (AdminRequest::Lead(MemberSelector::Id(*id)), address)
            }
            AdminRequest::Add(address) if view.has_member_at(address) => {
                return Err(AdminResponse::Refused(format!(
                    "{address} is already a member; if its replica is dead, remove it first"
                )));
            }
            AdminRequest::Add(_) if view.members.len() >= MEMBERS_MAX => {
                let text = format!("the cluster already has {MEMBERS_MAX} members, the maximum");
                return Err(AdminResponse::Refused(text));
            }
            AdminRequest::Add(address) => (request.clone(), address),
            AdminRequest::ForceSolo => (request.clone(), &facts.config.member.address),
        };
        Ok(Self {
            request,
            name: address.to_string(),
            since: facts.now(),
            may_take_effect: false,
            last_status: String::new(),
            welcome: None,
            refusals: 0,
            silent: false,
        })
    }

    /// Checks whether the view contains the change.
    pub(super) fn progress(
        &self,
        not_ready: Option<&NotReady>,
        facts: Facts<'_>,
    ) -> RequestProgress {
        let name = &self.name;
        let response = match &self.request {
            AdminRequest::Add(address) => self.check_join(address, not_ready, facts),
            AdminRequest::Remove(member) if role_of(member, facts.view()).is_none() => {
                AdminResponse::Done(format!("{name} is removed"))
            }
            AdminRequest::Promote(member) if role_of(member, facts.view()) == Some(Role::Voter) => {
                AdminResponse::Done(format!("{name} is a voter"))
            }
            AdminRequest::Promote(member) if role_of(member, facts.view()).is_none() => {
                AdminResponse::Refused(format!("{name} is no longer a member"))
            }
            AdminRequest::ForceSolo if facts.consensus.is_going_solo() => {
                AdminResponse::Waiting("waiting until the change is on the disk".into())
            }
            AdminRequest::ForceSolo => {
                AdminResponse::Done(describe_forced_solo(facts.config, facts.view().recovery_epoch))
            }
            AdminRequest::Lead(MemberSelector::Id(id))
                if facts.has_serving_leader() && facts.serving_leader() == Some(*id) =>
            {
                AdminResponse::Done(format!("{name} is the leader"))
            }
            AdminRequest::Lead(_)
                if self.since + LEAD_TIMEOUTS_MAX * facts.config.election_timeout < facts.now() =>
            {
                AdminResponse::NotNow(format!("{name} has not taken over in time"))
            }
            // The view does not contain the change yet.
            AdminRequest::Lead(_) | AdminRequest::Remove(_) | AdminRequest::Promote(_) => {
                match self.missing_leader(not_ready, facts) {
                    Some(response) => response,
                    None => return RequestProgress::AskLeader,
                }
            }
        };
        RequestProgress::Respond(response)
    }

    fn check_join(
        &self,
        address: &Address,
        not_ready: Option<&NotReady>,
        facts: Facts<'_>,
    ) -> AdminResponse {
        let members = &facts.view().members;
        match members.iter().find(|(member, _)| member.address == *address) {
            Some((_, Role::Voter)) => return AdminResponse::Done(format!("{address} is a voter")),
            Some((Member { learner: true, .. }, Role::Learner)) => {
                return AdminResponse::Done(format!("{address} is a learner and stays one"));
            }
            Some((_, Role::Learner)) => {
                return AdminResponse::Waiting(format!(
                    "{address} is a learner and is catching up"
                ));
            }
            None => {}
        }
        if let Some(response) = self.missing_leader(not_ready, facts) {
            return response;
        }
        match &self.welcome {
            Some(Welcome::Refused(reason) | Welcome::Denied(reason)) => {
                AdminResponse::Refused(format!("{address} can't join: {reason}"))
            }
            Some(Welcome::NotYet(reason)) => AdminResponse::Waiting(format!("{address}: {reason}")),
            Some(_) => AdminResponse::Waiting(format!("{address} is joining")),
            None if self.silent => AdminResponse::Refused(format!("no answer from {address}")),
            None if self.refusals >= REFUSALS_MAX => AdminResponse::Refused(format!(
                "no replica listens at {address}: start a replica there first, without -b"
            )),
            None => AdminResponse::Waiting(format!("connecting to {address}")),
        }
    }

    /// Returns the response while there is no leader; `None` if there is one.
    fn missing_leader(
        &self,
        not_ready: Option<&NotReady>,
        facts: Facts<'_>,
    ) -> Option<AdminResponse> {
        if facts.has_serving_leader() {
            return None;
        }
        let reason = text(not_ready);
        // The last leader may have received the request. Then its result is uncertain, so wait.
        if self.may_take_effect {
            return Some(AdminResponse::Waiting(reason));
        }
        let waits_since = self.since.max(facts.liveness.last_leader_contact());
        let is_overdue = waits_since + 2 * facts.config.election_timeout < facts.now();
        Some(if is_overdue {
            AdminResponse::NotNow(reason)
        } else {
            AdminResponse::Waiting(reason)
        })
    }
}

/// Returns the member that an operator names, or the response if there is none.
fn find_member<'a>(who: &MemberSelector, view: &'a View) -> Result<&'a Member, AdminResponse> {
    let mut members = view.members.iter().map(|(member, _)| member);
    let found = match who {
        MemberSelector::Id(id) => members.find(|member| member.id == *id),
        MemberSelector::Address(address) => members.find(|member| member.address == *address),
    };
    found.ok_or_else(|| AdminResponse::Refused(format!("{who} is not a member")))
}

/// Returns the role of a member that an [`OpenRequest`] names.
fn role_of(member: &MemberSelector, view: &View) -> Option<Role> {
    match member {
        MemberSelector::Id(id) => view.role(*id),
        MemberSelector::Address(_) => None,
    }
}

/// Describes that an operator made this replica continue alone.
pub(crate) fn describe_forced_solo(config: &Config, recovery_epoch: u64) -> String {
    let address = &config.member.address;
    format!("an operator made {address} continue alone, in recovery epoch {recovery_epoch}")
}

impl AdminRequests {
    /// Returns the response if that operator can make no request now.
    pub(super) fn check_limits(&self, connection: ConnectionId) -> Result<(), AdminResponse> {
        if self.0.contains_key(&connection) {
            Err(AdminResponse::Refused("one request at a time: the last one is in progress".into()))
        } else if self.0.len() >= ADMIN_REQUESTS_MAX {
            Err(AdminResponse::NotNow("this replica has too many requests in progress".into()))
        } else {
            Ok(())
        }
    }

    pub(super) fn add(&mut self, connection: ConnectionId, open: OpenRequest) {
        self.0.insert(connection, open);
    }

    pub(super) fn remove(&mut self, connection: ConnectionId) {
        self.0.remove(&connection);
    }

    /// Returns the responses that the operators have not seen yet. A final one ends its request.
    /// `check` returns the response for one request.
    pub(super) fn check(
        &mut self,
        mut check: impl FnMut(&mut OpenRequest) -> AdminResponse,
    ) -> Vec<(ConnectionId, AdminResponse)> {
        let mut responses = Vec::new();
        self.0.retain(|connection, open| {
            let response = check(open);
            let AdminResponse::Waiting(text) = &response else {
                responses.push((*connection, response));
                return false;
            };
            if *text != open.last_status {
                open.last_status.clone_from(text);
                responses.push((*connection, response));
            }
            true
        });
        responses
    }

    /// Ends all copies of a request. Returns their operators, and the address of the member.
    pub(super) fn end(&mut self, request: &AdminRequest) -> Vec<(ConnectionId, String)> {
        let ended = self.0.extract_if(.., |_, open| open.request == *request);
        ended.map(|(connection, open)| (connection, open.name)).collect()
    }

    /// Returns the addresses of replicas to be added. They join as soon as they are greeted.
    pub(super) fn invited(&self) -> impl Iterator<Item = Address> {
        self.0.values().filter_map(|open| match &open.request {
            AdminRequest::Add(address) => Some(address.clone()),
            AdminRequest::Remove(_)
            | AdminRequest::Promote(_)
            | AdminRequest::ForceSolo
            | AdminRequest::Lead(_) => None,
        })
    }

    fn invitations(&mut self, to: &Address) -> impl Iterator<Item = &mut OpenRequest> {
        self.0.values_mut().filter(move |open| open.request == AdminRequest::Add(to.clone()))
    }

    /// A replica to be added has answered the greeting.
    pub(super) fn invitation_answered(&mut self, address: &Address, welcome: &Welcome) {
        for open in self.invitations(address) {
            open.welcome = Some(welcome.clone());
            // It may join now, even if this replica learns no more of it.
            open.may_take_effect = true;
        }
    }

    /// A connection to a replica to be added has failed.
    pub(super) fn invitation_failed(&mut self, address: &Address, refused: bool) {
        for open in self.invitations(address).filter(|open| open.welcome.is_none()) {
            open.refusals += u32::from(refused);
            open.silent |= !refused;
        }
    }
}

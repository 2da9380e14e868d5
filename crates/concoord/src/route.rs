//! Chooses the replica to connect to next.
//!
//! A client never switches to another cluster. If only replicas of other clusters answer at the
//! known addresses, it looks up its names again before it reports the session as lost.
//!
//! # The problem
//!
//! A client knows the addresses and names that its user gave it (the *bootstrap*), and the members
//! that the last replica reported. Some of these replicas may be dead, paused or replaced. The
//! client should reach the leader, since that answers fastest. But any replica forwards calls, so a
//! follower is good enough if the leader can't be reached from here.
//!
//! # The steps
//!
//! 1. [`Route::next`] returns the addresses in rounds: each known address once, then a pause. The
//!    pause doubles with each round, up to a limit.
//! 2. As soon as an address has failed, the domain names of the bootstrap are looked up. This
//!    happens beside the rounds, so a slow DNS server delays no client that knows an address. An
//!    address that a look-up adds is tried at once.
//! 3. A replica that accepts the client names the leader. If that is another replica, the client
//!    moves there ([`Route::welcomed`]). If the leader can't be reached, the client returns to the
//!    follower, and stays until a new leader is reported.
//! 4. If a replica stops answering, the client leaves it and tries the others first.
//!
//! Behind mapped ports or a proxy, a client may be unable to reach the addresses that members
//! advertise. Until it has reached one of them, the client tries the bootstrap first. It also gives
//! a move to the leader only one short attempt.
//!
//! # Bounds
//!
//! - Two followers may each name the other one as the leader. So a client moves at most
//!   [`MOVES_MAX`] times until a call is answered.
//! - Clients must not flood replicas that can't serve. A replica that closes each connection, or
//!   that has no room, is tried again only after a pause.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::limits::MEMBERS_MAX;

use crate::Error;
use crate::bootstrap::Bootstrap;
use crate::error::Attempts;

/// Maximum time to connect to an address in the first round, and again to receive its welcome. It
/// is short, so that an address whose packets get lost does not delay the others.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout in all further rounds. It is longer, for slow networks.
const ATTEMPT_TIMEOUT_LATER: Duration = Duration::from_secs(2);

/// The timeout for a move to the leader, until the client has reached an advertised address.
const FIRST_MOVE_TIMEOUT: Duration = Duration::from_millis(150);

/// The pause after the first round. It doubles with each round, except while a replica reports that
/// it will be ready soon.
const PAUSE: Duration = Duration::from_millis(50);

/// How often [`PAUSE`] doubles at most.
const DOUBLINGS_MAX: u32 = 3;

/// For how many rounds the pause stays short while a replica reports that it is not ready. It is
/// limited, since a replica that has no room for more clients reports the same.
const NOT_READY_ROUNDS_MAX: u32 = 40;

/// Minimum time between two look-ups while no call is answered. DNS records are valid for at least
/// a second.
const LOOK_UP_INTERVAL: Duration = Duration::from_secs(1);

/// How often a client follows the report of another leader before a call is answered.
const MOVES_MAX: u32 = 3;

/// How long all known addresses must refuse every connection before a new client gives up. It is
/// longer than a replica takes to start.
pub const REFUSED: Duration = Duration::from_secs(5);

/// How often an address must deny access before the client gives up. All other addresses are tried
/// in between, so a wrong address in the list does no harm.
const DENIALS_MAX: u32 = 3;

/// What the driver of a session must do to get a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Dial {
    /// Start to look up the names of the bootstrap, pass each result to
    /// `Session::name_looked_up`, and call `Session::dial` again at once, without waiting for the
    /// results.
    LookUp,
    /// Connect to a replica.
    Connect {
        /// Its address.
        address: Address,
        /// The timeout.
        within: Duration,
    },
    /// Call `Session::dial` again at this time.
    WaitUntil(Duration),
    /// Nothing, until something else happens: no connection is needed, or there is one.
    Idle,
}

#[derive(Debug, Default)]
pub(crate) struct Route {
    bootstrap: Bootstrap,
    /// The addresses of each name in the bootstrap, from its last successful look-up.
    found: Vec<Vec<SocketAddr>>,
    /// The names that are being looked up.
    looking_up: BTreeSet<usize>,
    /// The earliest time for the next look-up.
    look_up_at: Duration,
    /// Whether all names have been looked up since a replica last accepted the client.
    is_looked_up: bool,
    /// The members that a replica last reported. The client needs them once all replicas of the
    /// bootstrap have been replaced.
    members: Vec<Address>,
    /// Whether a member has ever accepted the client at its advertised address.
    reaches_members: bool,
    /// The addresses that are left in this round.
    untried: VecDeque<Address>,
    /// Whether all known addresses have been added to this round.
    has_added_known: bool,
    /// Whether an address has failed since a replica last accepted the client.
    has_failed: bool,
    rounds: u32,
    /// The end of the pause between two rounds.
    pause_until: Duration,
    /// Whether a replica reported in this round that it is not ready yet.
    is_not_ready: bool,
    /// How often the client has moved to another leader since a call was answered.
    moves: u32,
    /// How many replicas in a row accepted the client, and closed the connection without any
    /// answer.
    closed_without_answer: u32,
    /// The addresses of those replicas. The latest is last.
    closing: Vec<Address>,
    /// Whether to use only the addresses of the bootstrap, and never to move to a leader.
    bootstrap_only: bool,
    /// The leader that the client is moving to.
    moving_to: Option<Address>,
    /// The last leader that could not be reached. The client stays with a replica that still names
    /// it.
    unreachable_leader: Option<Address>,
    /// The addresses that refused a connection, and since when every attempt was refused.
    refused: Option<(Duration, BTreeSet<Address>)>,
    /// The replicas that stopped answering, in this order. The client does not move to them if a
    /// replica names one as the leader.
    silent: Vec<Address>,
    /// How often each address has denied access since a replica last accepted the client's token.
    denials: BTreeMap<Address, u32>,
    attempts: Attempts,
}

impl Route {
    pub(crate) fn new(bootstrap: Bootstrap) -> Self {
        let found = bootstrap.names().map(|_| Vec::new()).collect();
        let bootstrap_only = bootstrap.local.is_some();
        Self { bootstrap, found, bootstrap_only, ..Self::default() }
    }

    /// Starts to look up all names, for a caller that needs only the addresses.
    pub(crate) fn looking_up(bootstrap: Bootstrap) -> Self {
        let mut route = Self::new(bootstrap);
        route.look_up(Duration::ZERO);
        route
    }

    /// Returns all addresses.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if none was found within `timeout`.
    pub(crate) fn into_addresses(self, timeout: Duration) -> Result<Vec<SocketAddr>, Error> {
        let addresses = self.bootstrap.addresses_with(&self.found);
        let attempts = self.attempts;
        if addresses.is_empty() {
            return Err(Error::Unreachable { attempts, timeout });
        }
        Ok(addresses)
    }

    /// Uses only the addresses of the bootstrap from now on.
    pub(crate) const fn set_bootstrap_only(&mut self) {
        self.bootstrap_only = true;
    }

    /// Returns the next step towards a connection.
    pub(crate) fn next(&mut self, now: Duration) -> Dial {
        if now < self.pause_until {
            return Dial::WaitUntil(self.pause_until);
        }
        if !self.has_added_known && self.untried.is_empty() {
            self.has_added_known = true;
            self.add_known();
        }
        // Look up the names once an address has failed, or if there is none.
        let needs_look_up = self.has_failed || self.untried.is_empty();
        let may_look_up = !self.found.is_empty() && self.looking_up.is_empty();
        if needs_look_up && may_look_up && now >= self.look_up_at {
            return self.look_up(now);
        }
        if let Some(address) = self.untried.pop_front() {
            let within = if !self.reaches_members && self.moving_to.as_ref() == Some(&address) {
                FIRST_MOVE_TIMEOUT
            } else if self.rounds == 0 {
                ATTEMPT_TIMEOUT
            } else {
                ATTEMPT_TIMEOUT_LATER
            };
            return Dial::Connect { address, within };
        }
        if self.known().is_empty() {
            self.has_added_known = false;
            return Dial::WaitUntil(self.look_up_at.max(now + PAUSE));
        }
        self.end_round(now);
        Dial::WaitUntil(self.pause_until)
    }

    fn look_up(&mut self, now: Duration) -> Dial {
        self.look_up_at = now + LOOK_UP_INTERVAL;
        for (nth, name) in self.bootstrap.names() {
            self.looking_up.insert(nth);
            if !self.attempts.has(&name) {
                self.attempts.note(name, self.bootstrap.pending_message());
            }
        }
        Dial::LookUp
    }

    /// Takes the result of a look-up: the addresses of the bootstrap's `nth` name, or the error.
    pub(crate) fn name_looked_up(&mut self, nth: usize, result: Result<Vec<SocketAddr>, String>) {
        self.looking_up.remove(&nth);
        self.is_looked_up |= self.looking_up.is_empty();
        let Some((_, name)) = self.bootstrap.names().nth(nth) else { return };
        match (result, self.found.get_mut(nth)) {
            (Ok(addresses), Some(before)) => {
                self.attempts.forget(&name);
                // Try only new addresses at once. This round contains the others already.
                let new: Vec<SocketAddr> =
                    addresses.iter().copied().filter(|address| !before.contains(address)).collect();
                *before = addresses;
                if !new.is_empty() {
                    self.pause_until = Duration::ZERO;
                }
                // A round that has not begun yet will contain them anyway.
                if self.has_added_known {
                    for address in new.into_iter().rev() {
                        self.untried.retain(|untried| *untried != address);
                        self.untried.push_front(address.into());
                    }
                }
            }
            (Err(why), _) => self.attempts.note(name, why),
            (Ok(_), None) => {}
        }
    }

    pub(crate) fn known(&self) -> Vec<Address> {
        let bootstrap = self.bootstrap.addresses_with(&self.found).into_iter().map(Address::Ip);
        let members = self.members.iter().cloned();
        if self.reaches_members {
            members.chain(bootstrap).collect()
        } else {
            bootstrap.chain(members).collect()
        }
    }

    fn add_known(&mut self) {
        for address in self.known() {
            self.add(address);
        }
    }

    /// An attempt at this address failed.
    pub(crate) fn failed(&mut self, address: &Address, why: String) {
        self.refused = None;
        self.add_failure(address, why);
    }

    /// The host at this address refused the connection.
    pub(crate) fn refused(&mut self, now: Duration, address: &Address, why: String) {
        self.refused.get_or_insert((now, BTreeSet::new())).1.insert(address.clone());
        self.add_failure(address, why);
    }

    /// The replica at this address denied access. Returns whether to give up.
    pub(crate) fn denied(&mut self, address: &Address, why: String) -> bool {
        self.failed(address, why);
        let denials = self.denials.entry(address.clone()).or_default();
        *denials += 1;
        if *denials < DENIALS_MAX {
            return false;
        }
        self.denials.clear();
        true
    }

    pub(crate) const fn bootstrap(&self) -> &Bootstrap {
        &self.bootstrap
    }

    fn add_failure(&mut self, address: &Address, why: String) {
        self.has_failed = true;
        if self.moving_to.as_ref() == Some(address) {
            self.unreachable_leader = self.moving_to.take();
        }
        self.attempts.note(address.to_string(), why);
    }

    /// No connection is needed for now, so the time of refusals starts again with the next attempt.
    pub(crate) fn reset_refusals(&mut self) {
        self.refused = None;
    }

    /// Returns whether each known address has refused every connection for [`REFUSED`].
    pub(crate) fn all_refuse(&self, now: Duration) -> bool {
        let Some((since, by)) = &self.refused else { return false };
        if now < *since + REFUSED {
            return false;
        }
        // A name without an address may get one.
        if self.found.iter().any(Vec::is_empty) {
            return false;
        }
        self.known().iter().all(|known| by.contains(known))
    }

    /// The replica at this address can't serve clients yet.
    pub(crate) fn not_ready(&mut self, address: &Address, why: String) {
        self.is_not_ready = true;
        self.denials.clear();
        self.failed(address, why);
    }

    /// The replica at `address` accepted the client, and reported the leader and the members.
    /// Returns whether to leave it for the leader.
    pub(crate) fn welcomed(
        &mut self,
        address: &Address,
        leader: Option<&Address>,
        members: Vec<Address>,
    ) -> bool {
        self.reaches_members |= members.contains(address);
        self.set_members(members);
        self.denials.clear();
        if let Some(leader) = leader
            && leader != address
            // The other replicas may not have noticed yet that their leader is dead.
            && self.unreachable_leader.as_ref() != Some(leader)
            && !self.silent.contains(leader)
            && self.move_to(leader, address)
        {
            return true;
        }
        self.start_round();
        self.moving_to = None;
        self.has_failed = false;
        self.is_looked_up = false;
        false
    }

    /// A replica reported the members that serve clients.
    pub(crate) fn set_members(&mut self, mut members: Vec<Address>) {
        if !self.bootstrap_only {
            members.truncate(MEMBERS_MAX);
            self.members = members;
        }
    }

    /// The replica at `address` reported a new leader. Returns whether to leave it for the leader.
    pub(crate) fn leader_changed(&mut self, leader: &Address, address: &Address) -> bool {
        leader != address && self.move_to(leader, address)
    }

    /// Some time after `leader` stopped answering, the replica at `address` still follows it.
    /// Returns whether to leave that replica for the leader. This happens once: if the leader can't
    /// be reached, the client stays until a new leader is reported.
    pub(crate) fn return_to(&mut self, leader: &Address, address: &Address) -> bool {
        self.silent.contains(leader) && self.leader_changed(leader, address)
    }

    /// The connection to `address`, which had answered, broke. Tries all other addresses before it.
    pub(crate) fn connection_lost(&mut self, address: &Address, why: String) {
        self.closed_without_answer = 0;
        self.closing.clear();
        self.silent.clear();
        self.leave(address, why);
    }

    /// The connection to `address` broke before the replica had answered anything. Tries all other
    /// addresses before it. If this happens repeatedly, pauses first.
    pub(crate) fn closed_without_answer(&mut self, now: Duration, address: &Address, why: String) {
        self.silent.clear();
        let known = self.known();
        self.closing.retain(|closing| closing != address && known.contains(closing));
        self.closing.push(address.clone());
        self.leave(address, why);
        if self.closed_without_answer > 0 {
            let doublings = self.closed_without_answer.min(DOUBLINGS_MAX);
            self.pause_until = now + PAUSE * (1 << doublings);
        }
        self.closed_without_answer = self.closed_without_answer.saturating_add(1);
    }

    /// The replica at `address`, which its peers know as `replica`, stopped answering. Tries all
    /// other addresses before it. Some of them may still name it as the leader.
    pub(crate) fn stopped_answering(&mut self, address: &Address, replica: &Address, why: String) {
        self.silent.retain(|silent| ![address, replica].contains(&silent));
        self.silent.extend([address.clone(), replica.clone()]);
        self.leave(address, why);
    }

    fn leave(&mut self, address: &Address, why: String) {
        self.start_round();
        self.unreachable_leader = None;
        self.attempts = Attempts::default();
        self.failed(address, why);
        self.has_added_known = true;
        self.add_known();
        self.add(address.clone());
        // The replicas that stopped answering come last, since each may cost the whole timeout.
        // Among them, the replica that fell silent first is tried first. Otherwise the client could
        // alternate between two followers for ever, while only the leader can answer. The same
        // holds for replicas that close each connection.
        self.untried.make_contiguous().sort_by_key(|other| {
            let silence = self.silent.iter().position(|silent| silent == other);
            let closure = self.closing.iter().position(|closing| closing == other);
            (silence, other == address, closure)
        });
    }

    /// Connects to `address` again, at once.
    pub(crate) fn reconnect(&mut self, address: &Address) {
        self.start_round();
        self.add(address.clone());
    }

    /// The replica answered a call. If its connection breaks, names are looked up at once.
    pub(crate) const fn call_answered(&mut self) {
        self.moves = 0;
        self.look_up_at = Duration::ZERO;
    }

    /// Returns whether all addresses of this round were tried, and all names looked up.
    pub(crate) fn is_round_over(&self) -> bool {
        self.untried.is_empty() && (self.is_looked_up || self.found.is_empty())
    }

    pub(crate) const fn attempts(&self) -> &Attempts {
        &self.attempts
    }

    /// Tries `leader` next, and then `from` again. Returns false if the client may not move.
    fn move_to(&mut self, leader: &Address, from: &Address) -> bool {
        let moves_max = if self.reaches_members { MOVES_MAX } else { 1 };
        if self.bootstrap_only || self.moves >= moves_max {
            return false;
        }
        self.moves += 1;
        self.moving_to = Some(leader.clone());
        self.unreachable_leader = None;
        self.silent.retain(|silent| silent != leader);
        self.untried.retain(|address| address != leader && address != from);
        self.untried.push_front(from.clone());
        self.untried.push_front(leader.clone());
        true
    }

    fn add(&mut self, address: Address) {
        if !self.untried.contains(&address) {
            self.untried.push_back(address);
        }
    }

    fn start_round(&mut self) {
        self.untried.clear();
        self.has_added_known = false;
        self.is_not_ready = false;
        self.rounds = 0;
        self.pause_until = Duration::ZERO;
    }

    fn end_round(&mut self, now: Duration) {
        // A replica that is starting will soon be ready, so don't let the pause grow.
        let is_ready_soon = self.is_not_ready && self.rounds < NOT_READY_ROUNDS_MAX;
        let doublings = if is_ready_soon { 0 } else { self.rounds.min(DOUBLINGS_MAX) };
        self.pause_until = now + PAUSE * (1 << doublings);
        self.rounds = self.rounds.saturating_add(1);
        self.has_added_known = false;
        self.is_not_ready = false;
        self.silent.clear();
    }
}

//! The calls of a session, from the queue to the reply.
//!
//! # The problem
//!
//! A session has many calls open at once. Each must take effect at most once, although connections
//! break. Some calls wait for other clients, perhaps for hours. They must not block the others. And
//! the cluster stores each reply until the client confirms that it has arrived.
//!
//! # The steps
//!
//! 1. A caller makes a call. It waits in `queued` until there is a session, and room for the call.
//! 2. The call gets its sequence number, is written to the connection, and moves to `sent`.
//! 3. If the reply arrives, the call ends. If the replica answers `Parked`, the call waits at its
//!    object, as `acquire` does while another caller holds the lock. It moves to `parked`.
//! 4. After a reconnect, the session sends all calls in `sent` again at once, and the calls in
//!    `parked` a few at a time.
//!
//! # Acknowledgements
//!
//! Each call carries the number `acked`: all replies to earlier calls have arrived. Parked calls
//! count neither for `acked` nor for the window of open calls ([`SESSION_CALLS_MAX`]), since they
//! would block both. The replies to parked calls are acknowledged one by one, in `received` of a
//! later call. Many more calls may overtake a slow call that is not parked.
//!
//! # Callers that stop waiting
//!
//! - A call that was not sent is deleted. Only a call that must run, such as a release, is sent if
//!   there is a session.
//! - A call that is parked, or that may acquire something, is cancelled. The session repeats the
//!   cancellation after each reconnect until it is answered. If the call has acquired something
//!   nevertheless, the session releases it (`release_on_cancel.rs`).
//! - Any other call may still run. If its connection breaks, it is cancelled instead of being sent
//!   again: it may be parked by then.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use concoord_protocol::builtin::{self, Declarations};
use concoord_protocol::call::{
    Call, CallId, Guard, IdempotencyKey, ObjectName, Outcome, Refusal, SessionId,
};
use concoord_protocol::limits::{
    CONNECTION_BYTES_MAX, RECEIVED_MAX, SESSION_CALLS_MAX, SESSION_IDLE_REPLY_BYTES,
};
use concoord_protocol::message::{Request, write_frame};
use concoord_protocol::operation::Operation;
use concoord_protocol::view::ClusterId;

use super::Ticket;
use super::batch::BatchSession;
use super::creation::Creation;
use super::release_on_cancel::{ReleasableCall, ReleaseOnCancel, ReleaseWhen};

/// Beyond this number of bytes of open arguments, further calls wait. It is half of what a replica
/// accepts from one connection before it closes it, so one more call always fits.
const OPEN_BYTES_MAX: usize = CONNECTION_BYTES_MAX / 2;

/// From this size on, a reply is large: a whole window of such replies is worth an acknowledgement.
const LARGE_REPLY_BYTES: usize = SESSION_IDLE_REPLY_BYTES / SESSION_CALLS_MAX as usize;

/// Maximum number of parked calls that are sent again or cancelled at the same time after a
/// reconnect. The other calls need the connection as well.
const RESENT_MAX: usize = 128;

/// The cluster keeps the replies of the calls that overtake a slow one, up to about this size.
const OVERTAKING_BYTES_MAX: usize = 64 << 20;

/// The pause before a call is sent again that the replica has dropped.
const BUSY_PAUSE: Duration = Duration::from_millis(250);

/// A call that was not sent yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewCall {
    /// The object to call.
    pub object: ObjectName,
    /// The caller, as objects see it.
    pub thread: u64,
    /// The lock that must be held when the call runs.
    pub guard: Option<Box<Guard>>,
    /// What to call if the caller stops waiting.
    pub release_on_cancel: Option<ReleaseOnCancel>,
    /// Create the object first, unless this proxy has done so in this cluster.
    pub creation: Option<Creation>,
    /// Run the call even if its caller stops waiting before it is sent.
    pub runs_if_abandoned: bool,
    /// Send the call only in the current session. If that ends first, the call fails.
    pub same_session_only: bool,
    /// Record in the ledger what the call acquires or releases.
    pub updates_ledger: bool,
    /// Never let the call overtake an earlier ordered call of the session, and log the call even if
    /// it only reads.
    pub is_ordered: bool,
    /// The session of the call's batch. Once that session has ended, the call fails.
    pub batch: Option<BatchSession>,
    /// The name of the method.
    pub method: String,
    /// The encoded arguments.
    pub arguments: Bytes,
    /// Calls with the same key take effect once, even in different sessions.
    pub idempotency_key: Option<IdempotencyKey>,
}

impl NewCall {
    /// Whether the call continues a batch that began in another session than `current`.
    pub(super) fn has_lost_its_batch(&self, current: Option<SessionId>) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.has_ended(current.map(|id| id.0)))
    }
}

#[derive(Debug, Default)]
pub(super) struct Calls {
    pub(super) declarations: &'static Declarations,
    /// The cluster that the client is connected to.
    cluster: Option<ClusterId>,
    /// The sequence number of the last call.
    sequence: u64,
    /// The sequence number of the last [ordered](NewCall::is_ordered) call; 0 if there is none.
    last_ordered: u64,
    /// Calls that were not sent in any session. Calls of the session itself have no ticket.
    queued: VecDeque<(Option<Ticket>, NewCall)>,
    /// Calls that were sent and are neither answered nor parked, by sequence number.
    sent: BTreeMap<u64, SentCall>,
    /// Bytes of the arguments in `sent`.
    sent_bytes: usize,
    parked: BTreeMap<u64, SentCall>,
    /// Calls to send again, or to cancel, as soon as there is room.
    to_resend: VecDeque<u64>,
    /// Calls that were sent again or cancelled, and have no answer yet.
    resent: BTreeSet<u64>,
    /// Parked calls whose replies have arrived and are not acknowledged yet.
    unacknowledged: BTreeSet<u64>,
    /// The sequence numbers of the calls that callers wait for.
    sequences: HashMap<Ticket, u64>,
    /// Whether there was a reply of at least [`LARGE_REPLY_BYTES`].
    has_large_replies: bool,
    /// The window of the cluster, if that is known to exceed [`SESSION_CALLS_MAX`].
    pub(super) wide_window: Option<u64>,
    /// Bytes of the replies since the calls last fitted into the narrow window.
    overtaking_bytes: usize,
    /// The calls that the replica has dropped, and when to send them again.
    busy: BTreeSet<u64>,
    busy_until: Duration,
}

#[derive(Debug)]
struct SentCall {
    /// `None` if no caller waits for the reply.
    ticket: Option<Ticket>,
    /// Run the call even if no caller waits for it.
    runs_if_abandoned: bool,
    /// When the call was first sent. If it was sent again, the reply may be to the first copy.
    first_sent_at: Duration,
    /// Always a [`Request::Call`].
    request: Request,
    release_on_cancel: Option<ReleaseOnCancel>,
    /// Set if this call creates an object.
    creation: Option<Creation>,
    /// The caller stopped waiting. If the call acquires something nevertheless, the session
    /// releases it.
    cancelled: bool,
    /// The call was sent more than once, so the session doesn't know whether it was parked.
    repeated: bool,
    /// A repeated copy got this refusal; see [`Calls::check_denial`].
    denial: Option<Refusal>,
}

impl Calls {
    pub(super) fn add(&mut self, ticket: Ticket, new_call: NewCall) {
        self.queued.push_back((Some(ticket), new_call));
    }

    /// The client has connected to a replica of this cluster.
    pub(super) const fn connected_to(&mut self, cluster: ClusterId) {
        self.cluster = Some(cluster);
    }

    /// Whether a caller waits for a call, so that a connection is needed.
    pub(super) fn need_connection(&self) -> bool {
        // Abandoned calls are no reason to connect: they end with the session at the latest.
        self.queued.iter().any(|(ticket, _)| ticket.is_some()) || !self.sequences.is_empty()
    }

    /// Whether a cancelled call may have taken an item, or a call that must run has no reply yet
    /// and no caller. The calls that put items back are such calls.
    pub(super) fn are_releasing(&self) -> bool {
        self.sent.values().chain(self.parked.values()).any(SentCall::is_releasing)
            || self
                .queued
                .iter()
                .any(|(ticket, new_call)| ticket.is_none() && new_call.runs_if_abandoned)
    }

    /// Whether the replica owes an answer.
    pub(super) fn await_answers(&self) -> bool {
        !self.sent.is_empty() || !self.resent.is_empty()
    }

    /// Whether there are calls to send.
    pub(super) fn have_queued(&self) -> bool {
        !self.queued.is_empty() || !self.to_resend.is_empty()
    }

    /// Whether there are new calls, which need a session.
    pub(super) fn need_session(&self) -> bool {
        !self.queued.is_empty()
    }

    pub(super) fn was_sent(&self, ticket: Ticket) -> bool {
        self.sequences.contains_key(&ticket)
    }

    pub(super) fn is_parked(&self, ticket: Ticket) -> bool {
        self.sequences.get(&ticket).is_some_and(|number| self.parked.contains_key(number))
    }

    /// Returns the ticket of a call that is neither parked nor cancelled.
    pub(super) fn awaited(&self, number: u64) -> Option<Ticket> {
        self.sent.get(&number).filter(|sent| !sent.cancelled)?.ticket
    }

    /// Returns the number of a call that the cluster may refuse for overload.
    pub(super) fn refusable(&self, ticket: Ticket) -> Option<u64> {
        let number = self.sequences.get(&ticket)?;
        self.sent.get(number).filter(|sent| !sent.runs_if_abandoned).map(|_| *number)
    }

    /// Whether a call waits for room, and no replica has a copy. It never runs if it is abandoned now.
    pub(super) fn lacks_room(&self, ticket: Ticket) -> bool {
        if self.was_sent(ticket) {
            let busy = self.refusable(ticket).filter(|number| self.busy.contains(number));
            return busy
                .and_then(|number| self.sent.get(&number))
                .is_some_and(|sent| !sent.repeated);
        }
        let queued = self.queued.iter().find(|(queued, _)| *queued == Some(ticket));
        !self.sent.is_empty() && queued.is_some_and(|(_, call)| !call.runs_if_abandoned)
    }

    /// The replica has dropped a call: it has no memory, or the call came before its predecessor.
    pub(super) fn set_busy(&mut self, now: Duration, number: u64) {
        if let Some(sent) = self.sent.get_mut(&number)
            && matches!(&sent.request, Request::Call(call) if call.predecessor().is_some())
        {
            // A follower may have forwarded the call twice, and the other copy may still run.
            sent.repeated = true;
        }
        self.busy.insert(number);
        self.busy_until = now + BUSY_PAUSE;
    }

    /// Sends such calls again after a pause, or cancels them if their callers have given up.
    pub(super) fn resend_busy(&mut self, now: Duration, to: &mut BytesMut) {
        while now >= self.busy_until
            && let Some(number) = self.busy.pop_first()
        {
            let acked = self.acked();
            let Some(sent) = self.sent.get_mut(&number).or_else(|| self.parked.get_mut(&number))
            else {
                continue;
            };
            sent.cancelled |=
                sent.ticket.is_none() && !sent.runs_if_abandoned && sent.creation.is_none();
            if let Request::Call(call) = &sent.request
                && sent.cancelled
            {
                write_frame(&Request::Cancel(call.id()), to);
            } else {
                sent.write(now, acked, to);
            }
        }
    }

    /// Whether only the narrow window keeps the next call back.
    pub(super) fn need_wider_window(&self, default_class: &str) -> bool {
        self.wide_window.is_none()
            && self.span() >= SESSION_CALLS_MAX
            && self.queued.front().is_some_and(|(_, call)| self.has_room_for(call, default_class))
    }

    /// Returns how far the number of the next call is above `acked`.
    fn span(&self) -> u64 {
        self.sequence + 1 - self.acked()
    }

    /// Calls of built-in objects have more room, so that they need not wait for a slow worker.
    fn has_room_for(&self, call: &NewCall, default_class: &str) -> bool {
        let (open, bytes) = (self.sent.len() as u64, self.open_bytes());
        let class = if call.object.class.is_empty() { default_class } else { &call.object.class };
        let is_hosted = |sent: &SentCall| {
            let Request::Call(Call { object, .. }) = &sent.request else { return false };
            builtin::interface(if object.class.is_empty() { default_class } else { &object.class })
                .is_none()
        };
        open < SESSION_CALLS_MAX && bytes < OPEN_BYTES_MAX
            || open < SESSION_CALLS_MAX * 9 / 8
                && bytes < OPEN_BYTES_MAX * 3 / 2
                && builtin::interface(class).is_some()
                && self.sent.values().next().is_some_and(is_hosted)
    }

    /// Whether a call that was not sent yet runs even if its caller stops waiting.
    pub(super) fn runs_without_caller(&self, ticket: Ticket, has_session: bool) -> bool {
        has_session
            && self
                .queued
                .iter()
                .any(|(queued, new_call)| *queued == Some(ticket) && new_call.runs_if_abandoned)
    }

    /// The caller stopped waiting. See "Callers that stop waiting" above.
    pub(super) fn abandon(&mut self, ticket: Ticket, has_session: bool) {
        let Some(number) = self.sequences.remove(&ticket) else {
            return self.abandon_queued(ticket, has_session);
        };
        let (is_parked, is_busy) = (self.parked.contains_key(&number), self.busy.contains(&number));
        let sent = self.parked.get_mut(&number).or_else(|| self.sent.get_mut(&number));
        if let Some(sent) = sent {
            sent.ticket = None;
            if is_parked || sent.release_on_cancel.is_some() || is_busy && !sent.runs_if_abandoned {
                sent.cancelled = true;
                self.to_resend.push_back(number);
            }
        }
    }

    /// The caller stopped waiting for a call that was not sent yet.
    fn abandon_queued(&mut self, ticket: Ticket, has_session: bool) {
        let mut queued = self.queued.iter_mut().enumerate();
        let found = queued.find(|(_, (queued, _))| *queued == Some(ticket));
        let Some((at, (ticket, new_call))) = found else { return };
        *ticket = None;
        if has_session
            && let Some(release) = new_call.release_on_cancel.take()
            && release.when == ReleaseWhen::Returned
        {
            // A condition's `wait` that was not sent has not released the lock. Release it now.
            *new_call = release.instead_of(new_call);
            return;
        }
        let must_run = has_session && new_call.runs_if_abandoned;
        if !must_run {
            self.queued.remove(at);
        }
    }

    /// Cancels the calls that may take an item. Returns the tickets of their callers.
    pub(super) fn cancel_takes(&mut self) -> Vec<Ticket> {
        let tickets: Vec<Ticket> = self
            .sent
            .values()
            .chain(self.parked.values())
            .filter(|sent| sent.takes_item())
            .filter_map(|sent| sent.ticket)
            .collect();
        for ticket in &tickets {
            self.abandon(*ticket, true);
        }
        tickets
    }

    /// Writes the next call or cancellation to `to`. Returns its number; `None` if there is none, or no room.
    pub(super) fn send_next(
        &mut self,
        now: Duration,
        id: SessionId,
        default_class: &str,
        to: &mut BytesMut,
    ) -> Option<u64> {
        // Repeated calls and cancellations go before new calls.
        let number = self.next_to_resend().or_else(|| self.next_queued(id, default_class))?;
        let acked = self.acked();
        let sent = self
            .sent
            .get_mut(&number)
            .or_else(|| self.parked.get_mut(&number))
            .expect("both functions return calls that are stored");
        if sent.cancelled {
            // A cancellation does not update `first_sent_at`: the answer may be to the earlier
            // call.
            write_frame(&Request::Cancel(CallId { session: id, sequence: number }), to);
        } else {
            sent.write(now, acked, to);
        }
        Some(number)
    }

    /// Returns the next call to send again or to cancel, if there is room.
    fn next_to_resend(&mut self) -> Option<u64> {
        while self.resent.len() < RESENT_MAX
            && self.open_bytes() < OPEN_BYTES_MAX
            && let Some(number) = self.to_resend.pop_front()
        {
            // The call may have been answered since.
            if self.parked.contains_key(&number) || self.sent.contains_key(&number) {
                self.resent.insert(number);
                return Some(number);
            }
        }
        None
    }

    /// Numbers the next queued call, and moves it to `sent`, if there is room.
    fn next_queued(&mut self, id: SessionId, default_class: &str) -> Option<u64> {
        // The cluster accepts a limited window of open calls, and of bytes in them.
        let window = self.wide_window.filter(|_| self.overtaking_bytes < OVERTAKING_BYTES_MAX);
        let (_, new_call) = self.queued.front()?;
        if self.span() >= window.unwrap_or(SESSION_CALLS_MAX)
            || !self.has_room_for(new_call, default_class)
            || !self.busy.is_empty()
            || self.awaits_release(new_call)
        {
            return None;
        }
        // The object may have to be created first. Until the reply to that, all queued calls wait.
        if let Some(creation) = &new_call.creation
            && creation.precedes(new_call, self.cluster)
        {
            if self.sent.values().any(|sent| sent.creation.as_ref() == Some(creation)) {
                return None;
            }
            let create_call = creation.create_call(new_call);
            self.queued.push_front((None, create_call));
        }
        let (ticket, new_call) = self.queued.pop_front()?;
        Some(self.assign_number(ticket, new_call, id, default_class))
    }

    /// Gives a call its number, and moves it to `sent`. From now on it is sent again until it is
    /// answered.
    fn assign_number(
        &mut self,
        ticket: Option<Ticket>,
        new_call: NewCall,
        id: SessionId,
        default_class: &str,
    ) -> u64 {
        self.sequence += 1;
        let number = self.sequence;
        if let Some(ticket) = ticket {
            self.sequences.insert(ticket, number);
        }
        self.sent_bytes += new_call.arguments.len();
        if let Some(batch) = &new_call.batch {
            batch.bind(id);
        }

        // A cancelled call releases the item that it took from a built-in queue. A call with an
        // idempotency key releases nothing, since a retry returns the same item.
        let mut object = new_call.object;
        let class = if object.class.is_empty() { default_class } else { &object.class };
        let release_on_cancel = new_call
            .release_on_cancel
            .or_else(|| {
                ReleaseOnCancel::of_taking(self.declarations.role(class, &new_call.method)?)
            })
            .filter(|_| new_call.idempotency_key.is_none());
        if object.class == default_class {
            // An empty class means that of the cluster's default object.
            object.class.clear();
        }

        // `acked` covers only earlier calls, so this call is the upper bound.
        let acked = self.sent.first_key_value().map_or(number, |(first, _)| *first);
        let operation = Operation::of(&new_call.method);
        if let (Some(Operation::Remove | Operation::Erase), Some(creation)) =
            (operation, &new_call.creation)
        {
            creation.set_created(None);
            // The removal also undoes a creation whose reply is still on its way.
            for sent in self.sent.values_mut() {
                sent.creation.take_if(|it| it == creation);
            }
        }
        let mut call = Call {
            session: id,
            sequence: number,
            acked,
            received: Vec::new(),
            thread: new_call.thread,
            guard: new_call.guard,
            object,
            method: new_call.method,
            arguments: new_call.arguments,
            idempotency_key: new_call.idempotency_key,
        };
        // A list is too large to be worth logging, and a logged description would lack the timers.
        let avoids_log = matches!(operation, Some(Operation::ListObjects | Operation::Describe));
        if !avoids_log && !operation.is_some_and(Operation::must_bypass_log) {
            self.fill_received(&mut call, new_call.is_ordered);
        }
        let sent = SentCall {
            ticket,
            runs_if_abandoned: new_call.runs_if_abandoned,
            first_sent_at: Duration::ZERO,
            release_on_cancel,
            creation: new_call.creation.filter(|_| operation == Some(Operation::Create)),
            request: Request::Call(call),
            cancelled: false,
            repeated: false,
            denial: None,
        };
        self.sent.insert(number, sent);
        number
    }

    /// Whether this caller has abandoned an earlier call, of an object with this name, that may
    /// still acquire something. The session will release that. If it sent the new call first, the
    /// release could take away what the new call acquires: a leader that campaigns again keeps its
    /// epoch. Meanwhile the queued calls of all callers wait, since calls are sent in their order.
    fn awaits_release(&self, new_call: &NewCall) -> bool {
        self.resending().any(|sent| {
            let Request::Call(call) = &sent.request else { return false };
            sent.cancelled
                && sent.release_on_cancel.is_some()
                && call.thread == new_call.thread
                && call.object.name == new_call.object.name
        })
    }

    /// Returns the bytes of the arguments of all calls that were sent and have no answer yet.
    fn open_bytes(&self) -> usize {
        let mut bytes = self.sent_bytes;
        for number in &self.resent {
            // A cancellation contains no arguments.
            if let Some(sent) = self.parked.get(number)
                && !sent.cancelled
            {
                bytes += sent.bytes();
            }
        }
        bytes
    }

    /// Returns the calls that are being sent again or cancelled.
    fn resending(&self) -> impl Iterator<Item = &SentCall> {
        self.to_resend
            .iter()
            .chain(&self.resent)
            .filter_map(|number| self.sent.get(number).or_else(|| self.parked.get(number)))
    }

    /// All replies below this number have arrived or are not needed, except those to parked calls.
    fn acked(&self) -> u64 {
        self.sent.first_key_value().map_or(self.sequence + 1, |(number, _)| *number)
    }

    /// Returns the acknowledgement that an idle session sends with each keep-alive if there were
    /// large replies. It is repeated, since the cluster does not answer it.
    pub(super) fn acknowledge(&self, session: SessionId) -> Option<Request> {
        let acked = self.acked();
        let received = self.unacknowledged.range(..acked).take(RECEIVED_MAX).copied().collect();
        self.has_large_replies.then_some(Request::Acknowledge { session, acked, received })
    }

    /// Lets a new call acknowledge parked calls below its `acked`. The cluster ignores greater
    /// numbers. An ordered call also gets its predecessor.
    fn fill_received(&mut self, call: &mut Call, is_ordered: bool) {
        let room = if is_ordered { RECEIVED_MAX - 1 } else { RECEIVED_MAX };
        call.received = self.unacknowledged.range(..call.acked).take(room).copied().collect();
        for number in &call.received {
            self.unacknowledged.remove(number);
        }
        if is_ordered {
            call.set_predecessor(self.last_ordered);
            self.last_ordered = call.sequence;
        }
    }

    /// The client has connected again. Sends the calls in `sent` at once. Parked calls and
    /// cancellations follow as soon as there is room.
    pub(super) fn resend_all(&mut self, now: Duration, to: &mut BytesMut) {
        self.resent.clear();
        self.busy.clear();
        self.to_resend = self.parked.keys().copied().collect();
        let acked = self.acked();
        for (number, sent) in &mut self.sent {
            sent.repeated = true;
            if sent.cancelled {
                self.to_resend.push_back(*number);
            } else {
                sent.write(now, acked, to);
            }
        }
        for sent in self.parked.values_mut() {
            sent.repeated = true;
        }
    }

    /// The connection broke. Calls without a caller will be cancelled, not sent again: they may be
    /// parked, and acquire something later that no caller would release.
    pub(super) fn cancel_abandoned(&mut self) {
        for sent in self.sent.values_mut() {
            let may_release = sent.cancelled && sent.release_on_cancel.is_some();
            if sent.ticket.is_some() || sent.runs_if_abandoned || may_release {
                continue;
            }
            sent.cancelled = true;
            if let Request::Call(call) = &mut sent.request {
                call.arguments.clear();
                // The cluster may not have received these acknowledgements.
                self.unacknowledged.extend(call.received_replies());
                call.received.clear();
            }
        }
        self.sent_bytes = self.sent.values().map(|sent| sent.bytes()).sum();
        self.resent.clear();
    }

    /// Returns when a call was first sent. If the call is answered, the session existed after that.
    pub(super) fn sent_at(&self, number: u64) -> Option<Duration> {
        self.sent.get(&number).or_else(|| self.parked.get(&number)).map(|sent| sent.first_sent_at)
    }

    /// The replica reports that this call is parked.
    pub(super) fn park(&mut self, number: u64) {
        let is_cancelled = if let Some(mut sent) = self.sent.remove(&number) {
            self.sent_bytes -= sent.bytes();
            if sent.ticket.is_none() && !sent.cancelled && !sent.runs_if_abandoned {
                // Its caller stopped waiting before the call was parked. Now it must not acquire
                // anything any more.
                sent.cancelled = true;
                self.to_resend.push_back(number);
            }
            let is_cancelled = sent.cancelled;
            self.parked.insert(number, sent);
            is_cancelled
        } else {
            self.parked.get(&number).is_some_and(|sent| sent.cancelled)
        };
        // A cancellation still awaits its own answer.
        if !is_cancelled {
            self.resent.remove(&number);
        }
    }

    /// Returns the outcome of a call, or `None` if this reply does not decide it.
    ///
    /// The token may have lost a right since the first copy of a call was sent. So if a repeated
    /// copy is denied, the session cancels the call. The reply to that tells whether it has run.
    pub(super) fn check_denial(&mut self, number: u64, outcome: Outcome) -> Option<Outcome> {
        let Outcome::Refused(refusal) = &outcome else { return Some(outcome) };
        let sent = self.sent.get_mut(&number).or_else(|| self.parked.get_mut(&number));
        let is_denial = matches!(refusal, Refusal::Denied(_));
        match (refusal, sent) {
            (_, Some(sent)) if is_denial && sent.repeated => {
                sent.denial = Some(refusal.clone());
                sent.cancelled = true;
                self.resent.remove(&number);
                self.to_resend.push_back(number);
                None
            }
            (Refusal::Cancelled, Some(SentCall { denial: Some(denial), .. })) => {
                Some(Outcome::Refused(denial.clone()))
            }
            _ => Some(outcome),
        }
    }

    /// A call has ended. Returns the ticket of its caller, and how to release what the call
    /// acquired if the reply can't be delivered.
    pub(super) fn finish(
        &mut self,
        number: u64,
        outcome: &Outcome,
    ) -> Option<(Ticket, Option<Box<ReleasableCall>>)> {
        self.resent.remove(&number);
        let is_overtaking = self.span() > SESSION_CALLS_MAX;
        self.overtaking_bytes =
            if is_overtaking { self.overtaking_bytes + outcome.size() } else { 0 };
        self.busy.remove(&number);
        self.has_large_replies |= outcome.size() >= LARGE_REPLY_BYTES;
        let sent = if let Some(sent) = self.sent.remove(&number) {
            self.sent_bytes -= sent.bytes();
            // The cluster may have parked the call before the connection broke.
            if sent.repeated {
                self.unacknowledged.insert(number);
            }
            sent
        } else {
            self.unacknowledged.insert(number);
            self.parked.remove(&number)?
        };
        if let (Outcome::Refused(_), Request::Call(call)) = (outcome, &sent.request) {
            // The cluster may have refused the call before it processed the acknowledgements in it.
            self.unacknowledged.extend(call.received_replies());
        }
        let releasable = match (sent.release_on_cancel, sent.request) {
            (Some(release_on_cancel), Request::Call(call)) => {
                Some(Box::new(ReleasableCall::new(release_on_cancel, call)))
            }
            _ => None,
        };
        let is_created = matches!(outcome, Outcome::Returned(_));
        if let Some(creation) = &sent.creation
            && is_created
        {
            creation.set_created(self.cluster);
        }
        if let Some(ticket) = sent.ticket {
            self.sequences.remove(&ticket);
            return Some((ticket, releasable));
        }
        if let Some(releasable) = releasable
            && sent.cancelled
        {
            self.release(*releasable, outcome);
        }
        if is_created {
            return None;
        }
        // The object could not be created. The first call that waits for it fails with the error.
        let creation = sent.creation?;
        let at = self
            .queued
            .iter()
            .position(|(_, new_call)| new_call.creation.as_ref() == Some(&creation))?;
        let (ticket, _) = self.queued.remove(at)?;
        ticket.map(|ticket| (ticket, None))
    }

    /// Queues the call that releases what a call acquired, if it acquired anything.
    pub(super) fn release(&mut self, releasable: ReleasableCall, outcome: &Outcome) {
        if let Some(new_call) = releasable.release_call(outcome) {
            // Put it behind other such calls, but before the next calls of the callers.
            let at = self.queued.iter().take_while(|(ticket, _)| ticket.is_none()).count();
            self.queued.insert(at, (None, new_call));
        }
    }

    /// The session has ended, and with it all calls that were sent. Returns the tickets of their
    /// callers.
    pub(super) fn end_session(&mut self) -> Vec<Ticket> {
        let mut lost: Vec<Ticket> =
            self.sent.values().chain(self.parked.values()).filter_map(|sent| sent.ticket).collect();
        let mut queued = VecDeque::new();
        for (ticket, new_call) in std::mem::take(&mut self.queued) {
            let is_lost = new_call.same_session_only || new_call.has_lost_its_batch(None);
            match ticket {
                Some(ticket) if is_lost => lost.push(ticket),
                Some(_) => queued.push_back((ticket, new_call)),
                // The end of the session has released everything, so this release is obsolete.
                None => {}
            }
        }
        *self = Self { queued, cluster: self.cluster, ..Self::default() };
        lost
    }

    /// Deletes the calls that callers wait for and that were not sent. Returns their tickets.
    pub(super) fn take_queued(&mut self) -> Vec<Ticket> {
        let awaited = self.queued.iter().filter_map(|(ticket, _)| *ticket).collect();
        self.queued.retain(|(ticket, _)| ticket.is_none());
        awaited
    }
}

impl SentCall {
    /// Whether the call may have taken an item that the session must put back, or must run without
    /// a caller.
    fn is_releasing(&self) -> bool {
        self.cancelled && self.takes_item() || self.ticket.is_none() && self.runs_if_abandoned
    }

    fn takes_item(&self) -> bool {
        self.release_on_cancel
            .as_ref()
            .is_some_and(|release_on_cancel| release_on_cancel.when == ReleaseWhen::TookItem)
    }

    const fn bytes(&self) -> usize {
        if let Request::Call(call) = &self.request { call.arguments.len() } else { 0 }
    }

    fn write(&mut self, now: Duration, acked: u64, to: &mut BytesMut) {
        if !self.repeated {
            self.first_sent_at = now;
        }
        if let Request::Call(call) = &mut self.request {
            call.acked = acked;
        }
        write_frame(&self.request, to);
    }
}

//! Processes the answers of replicas.

use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::call::{Outcome, Refusal};
use concoord_protocol::limits::SESSION_CALLS_MAX;
use concoord_protocol::message::{Answer, Request, Welcome, write_frame};
use concoord_protocol::version::Versions;

use super::link::{Connection, Link};
use super::{Query, Reply, Session, Ticket};
use crate::Error;

/// Such a reply is acknowledged at once. Until their keep-alives, those of many sessions
/// could fill a replica.
const HUGE_REPLY_BYTES: usize = 256 << 10;

impl Session {
    pub(super) fn welcome(&mut self, now: Duration, welcome: Welcome) {
        let Link::Handshake { address, .. } = &self.link else { return };
        let address = address.clone();
        match welcome {
            Welcome::Client {
                cluster,
                replica,
                leader,
                members,
                class,
                session_timeout_ms,
                version,
            } => {
                if let Err(error) = Versions::SUPPORTED.check(version) {
                    return self.rejected(now, &address, error.to_string());
                }
                // Another cluster has other locks and counters, so a client never switches to it.
                if let Some(own) = self.cluster.filter(|own| *own != cluster) {
                    let why = format!(
                        "it belongs to another cluster, {cluster}, and this client to {own}; if \
                         the cluster was replaced, create a new client or restart the program"
                    );
                    return self.rejected(now, &address, why);
                }
                self.cluster = Some(cluster);
                self.calls.connected_to(cluster);
                self.default_class = class;
                self.timeout = Duration::from_millis(session_timeout_ms.max(1));
                let leader = leader.filter(|leader| *leader != replica);
                // Followers forward calls, but the leader answers them faster.
                if self.route.welcomed(&address, leader.as_ref(), members) {
                    self.disconnect(now);
                } else {
                    self.resume(now, Connection::new(now, address, replica, leader, version));
                    self.resend_polls(now, version);
                }
            }
            Welcome::Peer { .. }
            | Welcome::Removed(_)
            | Welcome::Empty { .. }
            | Welcome::AwaitsCluster
            | Welcome::Unsupported(_) => {
                self.connection_lost(now, "it answered as if to a replica".into());
            }
            Welcome::NotYet(why) => {
                self.route.not_ready(&address, why);
                self.disconnect(now);
                self.check_round();
            }
            Welcome::Denied(why) => self.denied(now, why),
            Welcome::Refused(why) => self.rejected(now, &address, why),
        }
    }

    /// The replica has accepted the client. Sends all queries and calls that have no answer.
    fn resume(&mut self, now: Duration, connection: Connection) {
        self.other_cluster = None;
        self.link = Link::Up(connection);
        if self.route.bootstrap().reads_at_followers && self.has_version_3() {
            write_frame(&Request::ReadAtFollowers, &mut self.output);
        }
        self.answer_queries(Query::Ready, &Ok(Reply::Ready(self.default_class.clone())));
        for (_, query) in self.queries.clone() {
            self.send_query(now, query);
        }
        // Send a keep-alive first: the cluster has not heard from the session while it reconnected,
        // and the calls that are sent again may be large.
        self.keep_alive(now);
        self.calls.resend_all(now, &mut self.output);
        if self.calls.await_answers() {
            self.calls_sent(now);
        }
        self.flush(now);
    }

    #[expect(clippy::too_many_lines, reason = "it has a short arm for each answer")]
    pub(super) fn answer(&mut self, now: Duration, answer: Answer) {
        let Link::Up(connection) = &mut self.link else { return };
        connection.answered();
        match answer {
            Answer::Password(password) => self.password = password,
            Answer::Opened(id) => {
                // Otherwise this is a late answer to a request of an earlier session.
                if let Some(at) = connection.take_opening() {
                    self.id = Some(id);
                    self.confirmed(now, Some(at));
                }
            }
            Answer::NotOpened(refusal) => {
                // The cluster has no room for another session. All calls that wait for one fail.
                if connection.take_opening().is_some() {
                    self.fail_queued(&Error::Refusal(refusal));
                }
            }
            Answer::Reply { sequence: _, outcome: Outcome::Refused(Refusal::SessionExpired) } => {
                self.session_expired(now);
            }
            Answer::Reply { sequence, outcome } => {
                let is_huge = outcome.size() >= HUGE_REPLY_BYTES;
                self.reply(now, sequence, outcome);
                if is_huge {
                    self.acknowledge();
                }
            }
            Answer::Parked { sequence } => {
                let at = self.calls.sent_at(sequence);
                self.calls.park(sequence);
                self.call_answered(now, at);
            }
            Answer::Busy { sequence } => {
                self.calls.set_busy(now, sequence);
                self.not_confirmed(now);
            }
            Answer::Window(window) => {
                self.calls.wide_window = Some(window).filter(|it| *it > SESSION_CALLS_MAX);
                self.flush(now);
            }
            Answer::Alive(id) if self.id == Some(id) => {
                let at = connection.take_keep_alive();
                self.confirmed(now, at);
            }
            Answer::Expired(id) if self.id == Some(id) => self.session_expired(now),
            Answer::Interface(interface) => {
                self.answer_queries(Query::Interface, &Ok(Reply::Interface(interface)));
            }
            Answer::NoInterface(refusal) => {
                self.answer_queries(Query::Interface, &Err(Error::Refusal(refusal)));
            }
            Answer::Status(status) => {
                self.answer_queries(Query::Status, &Ok(Reply::Status(status)));
            }
            Answer::Quotas(status) => {
                self.answer_queries(Query::Quotas, &Ok(Reply::Quotas(status.map(Box::new))));
            }
            Answer::History(status) => {
                self.answer_queries(Query::History, &Ok(Reply::History(Box::new(status))));
            }
            Answer::Activity(it) => {
                self.answer_queries(Query::Activity, &it.map(Reply::Activity).map_err(Error::Refusal));
            }
            Answer::Events(number, outcome) => self.poll_answered(now, Ticket(number), outcome),
            Answer::Waiting(why) => self.replica_waits(now, why),
            Answer::Members(members) => self.route.set_members(members),
            Answer::Leader(leader) => {
                connection.leader = None;
                if leader != connection.replica
                    && self.route.leader_changed(&leader, &connection.address)
                {
                    self.disconnect(now);
                }
            }
            // Late answers to requests of an earlier session.
            Answer::Alive(_)
            | Answer::Expired(_)
            | Answer::Closed(_)
            // Answers to operators and backups, which have no session.
            | Answer::Admin(_)
            | Answer::ClassNames(_)
            | Answer::Backup(..)
            | Answer::Part(_)
            | Answer::Disk(_) | Answer::Retention(_) | Answer::NoBackup(_) => {}
        }
        self.restart_answer_timeout(now);
    }

    fn reply(&mut self, now: Duration, sequence: u64, outcome: Outcome) {
        let at = self.calls.sent_at(sequence);
        let is_local = matches!(&outcome, Outcome::Refused(refusal) if refusal.may_be_local());
        // The cluster cancels a call by itself only if it has no time for it.
        if matches!(outcome, Outcome::Refused(Refusal::Cancelled))
            && let Some(ticket) = self.calls.awaited(sequence)
            && let Some(timeout) = self.deadlines.get(&ticket).map(|it| it.timeout)
        {
            self.ledger().abandon(ticket);
            self.calls.abandon(ticket, true);
            self.done.push_back((ticket, Err(Error::overloaded(timeout))));
        }
        if let Some(outcome) = self.calls.check_denial(sequence, outcome)
            && let Some((ticket, releasable)) = self.calls.finish(sequence, &outcome)
        {
            self.finish(ticket, Ok(Reply::Outcome(outcome, releasable)));
        }
        if is_local { self.not_confirmed(now) } else { self.call_answered(now, at) }
    }

    /// The replica has answered a call that was first sent at `at`.
    fn call_answered(&mut self, now: Duration, at: Option<Duration>) {
        if let Link::Up(connection) = &mut self.link {
            connection.reset_probe_delay();
        }
        self.route.call_answered();
        self.polls.progressed(now);
        self.confirmed(now, at);
    }

    /// Gives this result to all callers that wait for the query.
    fn answer_queries(&mut self, query: Query, result: &Result<Reply, Error>) {
        for (ticket, _) in self.queries.extract_if(.., |(_, asked)| *asked == query) {
            self.done.push_back((ticket, result.clone()));
        }
    }

    /// The replica refuses this client. If the client knows its cluster, it may still find it at
    /// another address.
    fn rejected(&mut self, now: Duration, address: &Address, why: String) {
        let error = Error::Refused(format!("the replica at {address} refuses: {why}"));
        if self.cluster.is_some() {
            self.other_cluster = Some(error);
            return self.connection_lost(now, why);
        }
        self.fail_queued_and_queries(&error);
        self.disconnect(now);
    }

    /// If only replicas of other clusters have answered in a whole round, the cluster of the
    /// session no longer exists.
    pub(super) fn check_round(&mut self) {
        if self.route.is_round_over()
            && let Some(error) = self.other_cluster.take()
        {
            self.end_session();
            self.fail_queued_and_queries(&error);
        }
    }

    /// The session has expired. The next session needs a new connection.
    fn session_expired(&mut self, now: Duration) {
        self.end_session();
        if let Link::Up(connection) = &self.link {
            self.route.reconnect(&connection.address);
            self.disconnect(now);
        }
    }
}

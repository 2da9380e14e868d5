//! Connects a session to a replica, and handles a connection that fails or breaks.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use concoord_protocol::message::{ClientHello, Hello, PREAMBLE, write_frame};
use concoord_protocol::version::Versions;

use super::Session;
use super::link::{Connection, Link};
use crate::Error;
use crate::error::why_unconnected;
use crate::origin;
use crate::route::{Dial, REFUSED};
use crate::transport::{MemoryConnector, describe_denial};

impl Session {
    /// Returns what the driver must do to get a connection.
    pub fn dial(&mut self, now: Duration) -> Dial {
        if !matches!(self.link, Link::Down) {
            return Dial::Idle;
        }
        if !self.needs_connection(now) {
            self.route.reset_refusals();
            return Dial::Idle;
        }
        let dial = self.route.next(now);
        if let Dial::Connect { address, within } = &dial {
            self.link = Link::Connecting { address: address.clone(), within: *within };
        }
        dial
    }

    /// Whether a connection is needed: for calls, queries or polls, or to keep a session alive that may
    /// not have expired.
    fn needs_connection(&self, now: Duration) -> bool {
        self.calls.need_connection()
            || !self.queries.is_empty()
            || !self.polls.is_empty()
            || (self.id.is_some() && now < self.disconnected_at + self.timeout)
    }

    /// The `nth` name of the bootstrap was looked up.
    pub fn name_looked_up(&mut self, nth: usize, found: Result<Vec<SocketAddr>, String>) {
        self.route.name_looked_up(nth, found);
    }

    /// The driver has connected to the address from [`Session::dial`].
    pub fn connected(&mut self, now: Duration) {
        let Link::Connecting { address, within } = &self.link else { return };
        self.link = Link::Handshake { address: address.clone(), deadline: now + *within };
        self.output.clear();
        self.output.extend_from_slice(&PREAMBLE);
        let hello = ClientHello {
            class: self.class.clone(),
            session: self.cluster.zip(self.id),
            password: self.password,
            origin: self.origin.clone().unwrap_or_else(origin::here),
            versions: Versions::SUPPORTED,
        };
        write_frame(&Hello::Client(hello), &mut self.output);
    }

    /// The driver could not connect to the address from [`Session::dial`].
    ///
    /// A client that has never reached its cluster gives up once all replicas have refused it for
    /// [`REFUSED`]: its address is probably wrong. Any other client continues, since its cluster
    /// may be restarting.
    pub fn connect_failed(&mut self, now: Duration, error: &io::Error) {
        let Link::Connecting { address, .. } = &self.link else { return };
        // A replica in this process that has ended never returns.
        if self.route.bootstrap().local.as_ref().is_some_and(MemoryConnector::is_closed) {
            // Holders must learn of their loss, which closing alone does not report.
            self.end_session();
            return self.close();
        }
        if error.kind() != io::ErrorKind::ConnectionRefused {
            return self.channel_failed(now, error);
        }
        self.route.refused(now, address, why_unconnected(error));
        self.disconnect(now);
        self.check_round();
        if self.cluster.is_none() && self.route.all_refuse(now) {
            let attempts = self.route.attempts().clone();
            self.fail_queued_and_queries(&Error::Unreachable { attempts, timeout: REFUSED });
        }
    }

    /// The driver could not create the channel, or could not decrypt what has arrived.
    pub(crate) fn channel_failed(&mut self, now: Duration, error: &io::Error) {
        // A firewall causes the same kind of error, but with an error number.
        if error.kind() == io::ErrorKind::PermissionDenied && error.raw_os_error().is_none() {
            self.denied(now, describe_denial(error, self.route.bootstrap().credentials()));
        } else {
            self.connection_lost(now, why_unconnected(error));
        }
    }

    /// The replica does not accept the client's key or token.
    pub(super) fn denied(&mut self, now: Duration, why: String) {
        let (Link::Connecting { address, .. } | Link::Handshake { address, .. }) = &self.link
        else {
            return self.connection_lost(now, why);
        };
        let error = Error::Denied(format!("no access to the replica at {address}: {why}"));
        let gives_up = self.route.denied(address, why);
        self.disconnect(now);
        self.check_round();
        // Keep trying while the session may be alive: the key file may get a new token, or the
        // address may belong to another cluster while this one restarts.
        let may_be_alive = self.id.is_some() && now < self.disconnected_at + self.timeout;
        if gives_up && !may_be_alive {
            self.end_session();
            self.fail_queued_and_queries(&error);
        }
    }

    /// The connection could not be made, or broke.
    pub fn connection_lost(&mut self, now: Duration, why: String) {
        match &self.link {
            // After `close`, the driver still writes the output. Without a connection it can't.
            Link::Down => return self.output.clear(),
            Link::Connecting { address, .. } | Link::Handshake { address, .. } => {
                self.route.failed(address, why);
            }
            Link::Up(Connection { address, has_answered: true, .. }) => {
                self.route.connection_lost(address, why);
            }
            Link::Up(Connection { address, .. }) => {
                self.route.closed_without_answer(now, address, why);
            }
        }
        self.disconnect(now);
        self.check_round();
    }

    pub(super) fn disconnect(&mut self, now: Duration) {
        if matches!(self.link, Link::Up(_)) {
            self.disconnected_at = now;
            self.no_contact_since.get_or_insert(now);
        }
        self.link = Link::Down;
        self.link_number += 1;
        self.output.clear();
        self.calls.cancel_abandoned();
    }
}

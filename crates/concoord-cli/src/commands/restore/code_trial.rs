//! Asks the replicas whether they can run some code. A cluster that switched to code which its hosts
//! can't load would serve nothing.

use std::thread;
use std::time::Duration;

use concoord_protocol::code::Code;
use concoord_protocol::message::{AdminResponse, Answer, Request};
use concoord_protocol::view::{Member, Role, View};
use concoord_server::observe::escape;

use crate::exit::{Exit, Failure};
use crate::options::cluster::with_address;
use crate::replica_connection::{CONNECT_TIMEOUT, ReplicaConnection};

/// How long a worker may take to import the classes.
const LOAD_TIMEOUT: Duration = Duration::from_mins(2);

/// What the replicas with objects have answered.
#[derive(Default)]
pub(super) struct Trial {
    /// For each replica that can't load the code, its address and the reason.
    pub(super) refusals: Vec<String>,
    /// The addresses of the replicas that have not answered.
    pub(super) silent: Vec<String>,
}

impl Trial {
    /// Asks all replicas at once. Fails unless most voters with objects answer.
    pub(super) fn of(code: &Code, boot: &str, view: &View) -> Result<Self, Failure> {
        let mut trial = Self::default();
        if code.is_empty() {
            return Ok(trial);
        }
        let mut answering_voters = 0;
        thread::scope(|scope| {
            let mut requests = Vec::new();
            for (member, role) in view.members.iter().filter(|(member, _)| !member.witness) {
                requests.push((member, *role, scope.spawn(move || ask(member, code, boot))));
            }
            for (Member { address, .. }, role, request) in requests {
                let Some(response) = request.join().expect("the request does not panic") else {
                    trial.silent.push(address.to_string());
                    continue;
                };
                answering_voters += usize::from(role == Role::Voter);
                if let AdminResponse::Refused(reason) = response {
                    trial.refusals.push(format!("{address}: {}", escape::line(&reason)));
                }
            }
        });
        if 2 * answering_voters <= view.voters_with_objects().count() {
            let text = format!(
                "most replicas must confirm that they can run the code of the source, but these don't \
                 answer: {}. Nothing has changed",
                trial.silent.join(", ")
            );
            return Err(Failure::new(Exit::NotReady, text));
        }
        Ok(trial)
    }
}

/// Returns `None` if the replica does not answer.
fn ask(member: &Member, code: &Code, boot: &str) -> Option<AdminResponse> {
    let address = with_address(boot, &member.address);
    let mut connection = ReplicaConnection::open(&address, CONNECT_TIMEOUT).ok()?;
    connection.send(&Request::TryCode(Box::new(code.clone()))).ok()?;
    loop {
        if let Answer::Admin(response) = connection.receive(LOAD_TIMEOUT).ok()? {
            return Some(response);
        }
    }
}

//! Which clients and calls a replica refuses at once, without the log.

use concoord_protocol::call::{Call, Refusal};
use concoord_protocol::classes::ClassKind;
use concoord_protocol::facet::Facet;
use concoord_protocol::interface::{Interface, is_callable};
use concoord_protocol::limits::{
    ARGUMENT_BYTES_MAX, METHOD_BYTES_MAX, NAME_BYTES_MAX, RECEIVED_MAX,
};
use concoord_protocol::message::{Answer, ClientHello, Welcome};
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction;
use concoord_protocol::version::STEPS_FROM_2_X;

use super::{Requests, only_counters};
use crate::machine::Machine;
use crate::replica::base::Facts;
use crate::replica::readiness::{NotReady, text};

impl Requests {
    /// Answers the hello of a client.
    pub(crate) fn answer_hello(
        &self,
        hello: &ClientHello,
        facts: Facts<'_>,
        not_ready: Option<NotReady>,
    ) -> Welcome {
        let versions = facts.config.member.versions;
        if hello.versions.max < versions.min {
            return Welcome::Refused(format!("this client has release 2.x. {STEPS_FROM_2_X}"));
        }
        let Some(version) = versions.negotiate(hello.versions) else {
            return Welcome::Refused(format!(
                "it supports protocol version {versions}, and the client {}: install the same \
                 release of ConCoord on both sides",
                hello.versions
            ));
        };
        let Some(view) = facts.joined_view().filter(|view| !view.is_provisional()) else {
            return Welcome::NotYet(text(not_ready));
        };
        let is_resumed = hello.session.is_some_and(|(cluster, _)| cluster == view.cluster);
        // A session may use other classes, too. So it continues if the first one was removed. A
        // witness knows no classes, and only names the leader.
        let checks_class = !is_resumed && !facts.is_witness();
        if checks_class
            && let Some(wanted) = &hello.class
            && let Err(refusal) = self.interface_for_client(wanted, facts.machine)
        {
            // A replica that is cut off may have missed the upgrade that added the class.
            return match not_ready {
                Some(reason) => Welcome::NotYet(reason.to_string()),
                // The other replicas may have switched already to a source that has the class.
                None if facts.machine.state().restores.is_pending() => {
                    Welcome::NotYet("it lacks that class, and a restore is running".into())
                }
                None => Welcome::Refused(refusal.to_string()),
            };
        }
        let leader = facts.serving_leader().and_then(|leader| view.member(leader));
        Welcome::Client {
            cluster: view.cluster,
            version,
            replica: facts.config.member.address.clone(),
            leader: leader.map(|leader| leader.address.clone()),
            members: view.voters_with_objects().map(|member| member.address.clone()).collect(),
            class: facts.machine.default_class().into(),
            session_timeout_ms: u64::try_from(facts.config.session_timeout.as_millis())
                .unwrap_or(u64::MAX),
        }
    }

    /// Returns the reason if this call must not enter the log.
    pub(super) fn refusal(&self, call: &Call, machine: &Machine) -> Option<Refusal> {
        match refusal(call, machine) {
            None if self.takes_only_counters => only_counters::check(call, machine),
            refusal => refusal,
        }
    }

    /// Answers a request for the interface of a class.
    pub(super) fn interface(&self, class: &str, machine: &Machine) -> Answer {
        let found = self.interface_for_client(class, machine);
        found.cloned().map_or_else(Answer::NoInterface, Answer::Interface)
    }

    /// Returns the interface of a class, or tells the client that there is none.
    fn interface_for_client<'a>(
        &self,
        class: &str,
        machine: &'a Machine,
    ) -> Result<&'a Interface, Refusal> {
        machine.interface_for_client(class).ok_or_else(|| {
            if self.takes_only_counters {
                only_counters::refusal()
            } else {
                machine.catalog().refuse_unknown(class, machine.classes())
            }
        })
    }
}

/// Returns the reason if this call is invalid, whatever the state of the object.
fn refusal(call: &Call, machine: &Machine) -> Option<Refusal> {
    let bytes = call.arguments.len();
    if bytes > ARGUMENT_BYTES_MAX {
        return Some(Refusal::TooLarge { bytes: bytes as u64, max: ARGUMENT_BYTES_MAX as u64 });
    }
    let names = [Some(&call.object), call.guard.as_ref().map(|guard| &guard.object)];
    let mut words = names.iter().flatten().flat_map(|name| [&name.class, &name.name]);
    if words.any(|word| word.len() > NAME_BYTES_MAX) {
        let words = format!("the name of an object has at most {NAME_BYTES_MAX} bytes");
        return Some(Refusal::NoSuchObject(words));
    }
    if call.received.len() > RECEIVED_MAX {
        let words = format!("a call acknowledges at most {RECEIVED_MAX} received replies");
        return Some(Refusal::Malformed(words));
    }
    let operation = Operation::of(&call.method);
    if operation == Some(Operation::Transaction) {
        return match transaction::calls(call) {
            Ok(calls) => calls.iter().find_map(|inner| refusal(inner, machine)),
            Err(malformed) => Some(malformed),
        };
    }
    if let Some(operation) = operation {
        let would_be_logged = operation.must_bypass_log() && !call.received.is_empty();
        if would_be_logged {
            let words = "this read must bypass the log, so it can't acknowledge replies";
            return Some(Refusal::Malformed(words.into()));
        }
        return None;
    }
    // This replica may not have applied the latest upgrade. So a call of an unknown class or method
    // enters the log, unless the class is a built-in one, and the state machine checks it.
    let class = machine.class(&call.object.class);
    let may_exist = match class.filter(|class| class.kind == ClassKind::BuiltIn) {
        Some(class) => class.interface.method(&call.method).is_some(),
        None => call.method.len() <= METHOD_BYTES_MAX,
    };
    let is_facet = Facet::of(&call.method).is_some();
    if (is_callable(&call.method) || is_facet) && may_exist {
        return None;
    }
    let class = class.map_or(call.object.class.as_str(), |class| class.interface.class_name());
    Some(Refusal::NoSuchMethod { class: shorten(class), method: shorten(&call.method) })
}

/// Answers a request for the names of the hosted and embedded classes.
pub(super) fn class_names(machine: &Machine) -> Answer {
    Answer::ClassNames(machine.catalog().own_classes().map(|class| class.name().into()).collect())
}

fn shorten(name: &str) -> String {
    name.chars().take(64).collect()
}

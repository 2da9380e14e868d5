//! Messages in the words of an engineer who knows Raft.

use std::collections::BTreeSet;

use concoord_core::peer::PeerMessage;
use concoord_core::peer::{CopyMessage, DivergenceMessage};
use concoord_core::reconcile::CopyQuestion;
use concoord_protocol::message::AdminRequest;

/// What the sender of a stream has printed before.
#[derive(Clone, Debug, Default)]
pub(super) struct Printed {
    /// The last confirmation of entries.
    confirmation: String,
    /// The last commit index.
    commit: String,
    /// Reports that are repeated until they have an effect.
    reports: BTreeSet<String>,
}

impl Printed {
    /// Whether a message tells the reader nothing new: a periodic heartbeat, an append without
    /// entries that repeats the commit index, or the same confirmation or report as before. `fate`
    /// tells whether the message is lost.
    pub(super) fn is_noise(&mut self, text: &str, fate: &str) -> bool {
        let is_new = |last: &mut String, now: &str| std::mem::replace(last, now.into()) != now;
        if text.starts_with("AppendResponse") && !text.contains("rejected") {
            return !is_new(&mut self.confirmation, text);
        }
        if text.starts_with("Append ") {
            let commit = text.split(' ').find(|word| word.starts_with("commit="));
            let is_new = is_new(&mut self.commit, commit.unwrap_or_default());
            return !is_new && !text.contains('[');
        }
        let repeated = ["Migrated", "Prepared", "Step", "Ask", "Digest", "RequestPreVote term"];
        if repeated.iter().any(|report| text.starts_with(report)) {
            return !self.reports.insert(format!("{text}{fate}"));
        }
        text.starts_with("Heartbeat") && !text.ends_with("for a read index")
            || text.starts_with("ActiveSessions")
    }
}

/// Describes a message; `None` for reports that the scripts don't need.
pub(super) fn describe(message: &PeerMessage) -> Option<String> {
    Some(match message {
        PeerMessage::Consensus(envelope) => envelope.to_string(),
        PeerMessage::Forward(commands) => {
            let commands: Vec<String> = commands.iter().map(ToString::to_string).collect();
            format!("Forward [{}]", commands.join(", "))
        }
        PeerMessage::Join(_) => "Join".into(),
        PeerMessage::Leave => "Leave".into(),
        PeerMessage::Removed(_) => "Removed".into(),
        PeerMessage::CallCrashed(step) => format!("CallCrashed {step}"),
        PeerMessage::Step(report) => {
            let end = if report.culprit.is_some() { "failed" } else { "run" };
            format!("Step {} has {end}", report.attempt.step)
        }
        PeerMessage::CallRan(step) => format!("CallRan {step}"),
        PeerMessage::ActiveSessions(sessions) => {
            let sessions: Vec<String> = sessions.iter().map(ToString::to_string).collect();
            format!("ActiveSessions {}", sessions.join(", "))
        }
        PeerMessage::Admin(request) => format!("Admin [{}]", describe_request(request.clone())),
        PeerMessage::AdminRefused(_, reason) => format!("AdminRefused: {reason}"),
        PeerMessage::Migrated(_, Ok(())) => "Migrated".into(),
        PeerMessage::Migrated(_, Err(reason)) => format!("Migrated, failed: {reason}"),
        PeerMessage::StoreDigest((index, _), digest)
        | PeerMessage::MachineDigest((index, _), digest, _) => {
            format!("StoreDigest {:04x} at {index}", digest & 0xffff)
        }
        PeerMessage::Checkpoint(message) => format!("Checkpoint {message:?}"),
        PeerMessage::Prepared(_, Ok(())) | PeerMessage::PreparedSparing(..) => "Prepared".into(),
        PeerMessage::Prepared(_, Err(reason)) => format!("Prepared, failed: {reason}"),
        PeerMessage::Unhealthy(problem) => format!("Unhealthy {problem:?}"),
        PeerMessage::Divergence(.., message) => match message {
            DivergenceMessage::Ask { index, .. } => format!("Ask for the digest at {index}"),
            DivergenceMessage::Digest { index, digest } => {
                format!("Digest {:04x} at {index}", digest & 0xffff)
            }
            DivergenceMessage::Diverged(reference) => format!("Diverged from {reference}"),
            DivergenceMessage::Differs(index) => format!("Differs at {index}"),
            DivergenceMessage::Replaced(index) => format!("Replaced at {index}"),
            DivergenceMessage::List => "List".into(),
            DivergenceMessage::Answers(_) => "Answers".into(),
        },
        PeerMessage::Healthy => "Healthy".into(),
        PeerMessage::Copies(message) => describe_copy_message(message),
        PeerMessage::ViewPersisted(..)
        | PeerMessage::ReplicatedIndex(_)
        | PeerMessage::Deadlines(_)
        | PeerMessage::Read(..)
        | PeerMessage::ReadResult(..)
        | PeerMessage::Disk(_)
        | PeerMessage::LongLog
        | PeerMessage::Health(_)
        | PeerMessage::TimedHealth(..)
        | PeerMessage::Tracer(_)
        | PeerMessage::Piece(_)
        | PeerMessage::Unable(..)
        | PeerMessage::ReadsDropped
        | PeerMessage::WorkerProgress(_) => return None,
    })
}

/// Describes a request of an operator.
pub(super) fn describe_request(request: AdminRequest) -> String {
    match request {
        AdminRequest::Add(address) => format!("add {address}"),
        AdminRequest::Remove(member) => format!("remove {member}"),
        AdminRequest::Promote(member) => format!("promote {member}"),
        AdminRequest::ForceSolo => "force solo".into(),
        AdminRequest::Lead(member) => format!("lead {member}"),
    }
}

fn describe_copy_message(message: &CopyMessage) -> String {
    match message {
        CopyMessage::Request(index) => format!("Request {index}"),
        CopyMessage::Shared(index, _) => format!("Shared {index}"),
        CopyMessage::NotShared(index) => format!("NotShared {index}"),
        CopyMessage::Question { number, question, .. } => {
            let subject = match question {
                CopyQuestion::Records(_) => "hashes or records",
                CopyQuestion::Outlines(..) => "outlines",
                CopyQuestion::State(_) => "the rest of the state",
            };
            format!("Question {number} for {subject}")
        }
        CopyMessage::Answer { number, .. } => format!("Answer {number}"),
        CopyMessage::End { index, is_equal } => format!("End {index} is_equal={is_equal}"),
        CopyMessage::Found(difference) => format!("Found {:?}", difference.kind),
    }
}

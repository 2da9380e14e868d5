//! Passes each action of the replica to the component that it concerns.

use concoord_core::format::durable::RecordKind;
use concoord_core::replica::Action;
use concoord_protocol::view::{Member, Role, View};
use serde_json::{Value as Json, json};

use super::durability::Disk;
use super::{Driver, End};
use crate::fail_point::{before_action, maybe_abort};
use crate::history::History;
use crate::hosting::local_code;

impl Driver {
    /// Performs an action of the replica. Messages are only queued: they are sent at the end of the
    /// turn. Returns how the replica ends, if the action ends it.
    pub(super) fn perform(
        &mut self,
        action: Action,
        disk: &Disk,
        serving: &mut Option<impl FnOnce()>,
    ) -> Option<End> {
        maybe_abort(before_action(&action));
        match action {
            Action::Answer(connection, answer) => self.clients.answer(connection, answer),
            Action::Send(to, message) => self.peers.send(to, message),
            Action::HangUp(peer) => self.peers.hang_up(peer),
            Action::Worker(action) => {
                if self.worker_batch.add(action) {
                    self.send_batch();
                }
            }
            Action::Contacts(contacts) => self.peers.follow(&contacts),
            Action::Backup(connection, metadata, snapshot) => {
                self.clients.send_backup(connection, metadata, snapshot, self.store.shared.clone());
            }
            Action::View(view) => {
                self.members_file.iter().for_each(|file| file.note(&view));
                self.audit.change("members", &members_as_json(&view));
            }
            Action::NewCluster(cluster) => {
                tracing::info!("NEW CLUSTER {cluster} in {}", disk.location());
            }
            Action::WatchProcess(id, process) => self.processes.watch(id, process),
            Action::Persist(persist) => {
                // Such a record is written alone.
                if let Some(last) = persist.records.last().filter(|it| it.kind == RecordKind::Alone)
                {
                    let end = self.replica.borrow().history_after(last.index);
                    self.with_history(|history| history.rewind(end));
                }
                disk.storage().persist(persist);
            }
            Action::Save(snapshot) => disk.storage().save(snapshot),
            Action::ReadLog(index) => disk.storage().read(index),
            Action::Store(action) => {
                self.with_history(History::flush);
                self.store.request(action);
            }
            Action::History(batch) => self.with_history(|history| history.append(&batch)),
            Action::EraseFromHistory(erasure) => {
                self.has_erased = true;
                self.with_history(|history| history.erase(erasure));
            }
            Action::EraseFromBackups(erased) => {
                self.has_erased = true;
                self.backups.iter().for_each(|backups| backups.note(&erased));
            }
            Action::Serving => {
                // Publish first: a user who sees that calls are served may query the DNS at once.
                self.publish();
                if let Some(serving) = serving.take() {
                    // A replica that awaits an upgrade has logged the difference already.
                    if !self.replica.borrow().awaits_upgrade() {
                        local_code::report_difference(
                            &self.local_code,
                            self.workers.spec().packages,
                            &self.replica.borrow(),
                        );
                    }
                    serving();
                }
            }
            Action::Note(level, text) => log(level, &text),
            Action::Drain(connection) => self.clients.drain(connection),
            Action::Disconnect(connection) => self.clients.disconnect(connection),
            Action::Restart(rejoin, reason) => return Some(End::Restart(rejoin, reason)),
            Action::Stop(Ok(reason)) => return Some(End::Stop(Ok(reason.to_string()))),
            Action::Stop(Err(error)) => return Some(End::Stop(Err(error.to_string()))),
        }
        None
    }
}

fn members_as_json(view: &View) -> Json {
    let members = view.members.iter().map(|(Member { id, address, .. }, role)| {
        json!({ "id": id.to_string(), "address": address, "voter": *role == Role::Voter })
    });
    members.collect()
}

fn log(level: tracing::Level, text: &str) {
    match level {
        tracing::Level::ERROR => tracing::error!("{text}"),
        tracing::Level::WARN => tracing::warn!("{text}"),
        tracing::Level::INFO => tracing::info!("{text}"),
        tracing::Level::DEBUG => tracing::debug!("{text}"),
        tracing::Level::TRACE => tracing::trace!("{text}"),
    }
}

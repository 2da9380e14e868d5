//! How the steps of objects reach the logs of events.

use concoord_protocol::call::{ObjectName, Outcome, Refusal};
use concoord_protocol::message::StepProgress;
use concoord_store::Changes;

use crate::machine::Machine;
use crate::machine::directory::ObjectId;
use crate::machine::records::Saving;
use crate::machine::state::State;
use crate::object::ObjectEffect;

impl State {
    /// Whether an object of this process publishes its changes.
    pub(in crate::machine) fn is_publishing(&self, object: ObjectId) -> bool {
        self.events.publisher(|| self.directory.name(object)).is_some()
    }

    /// Publishes the changes among the effects of a step that has succeeded.
    pub(in crate::machine) fn publish(&mut self, object: ObjectId, effects: &[ObjectEffect]) {
        let Some(name) = self.events.publisher(|| self.directory.name(object)) else { return };
        for effect in effects {
            if let ObjectEffect::Notify(change) = effect {
                self.events.add_change(name, change, self.view.version);
            }
        }
    }
}

impl Machine {
    /// Makes an object publish its changes, if it is one of this process that has any.
    pub(in crate::machine) fn start_publishing(&mut self, object: ObjectName, client: u64) {
        let class = self.class(&object.class).filter(|_| self.state.has_events());
        if let Some(class) = class.filter(|it| !it.is_hosted() && self.objects.sends_changes(*it)) {
            let class = class.name().to_owned();
            self.state.events.start_publishing(ObjectName { class, ..object }, client);
        }
    }

    /// Passes the progress of the worker to the log of hosted events, before [`Machine::done`]. Returns
    /// whether the log has changed. A checkpoint after the step then needs [`Machine::late_events`].
    pub(crate) fn take_events(&mut self, progress: &StepProgress) -> bool {
        // A skipped step may end before earlier ones.
        if let StepProgress::Ended(_, Outcome::Refused(Refusal::ObjectCrashed)) = progress {
            return false;
        }
        let emitted = if let StepProgress::Emitted(_, it) = progress { Some(&**it) } else { None };
        let rules = self.steps.event_rules(progress.number());
        let has_changed = rules.is_some_and(|rules| self.state.events.add_hosted(rules, emitted));
        if let StepProgress::Ended(number, Outcome::Returned(_)) = progress
            && let Some(names) = self.steps.erased.get(number)
        {
            self.state.events.hosted.erase(names);
            self.recorder.note_erased(&self.state, names.clone());
            return true;
        }
        if let StepProgress::Erased(_, children) = progress {
            let names = self.state.all_names(children);
            self.state.events.hosted.erase(&names);
            self.recorder.note_erased(&self.state, names);
            return true;
        }
        has_changed
    }

    /// Whether an entry with this time would drop events for their age.
    pub(crate) fn has_old_events(&self, time_ms: u64) -> bool {
        let events = &self.state.events;
        let has_idle_worker =
            self.has_worker() && self.steps.count() == 0 && !self.state.is_paused();
        let monotonic_ms = time_ms.saturating_add(self.state.rewound_ms);
        events.rules.age.map(|age| age.at(monotonic_ms)).is_some_and(|age| {
            events.built_in.expired(age).is_some()
                || has_idle_worker && events.hosted.expired(age).is_some()
        })
    }

    /// Returns how the log of hosted events has changed since it was last saved.
    pub(crate) fn late_events(&mut self) -> Changes {
        // These records have no version.
        let mut saving = Saving { index: 0, changes: Changes::default() };
        self.state.events.save_hosted(&mut saving);
        saving.changes
    }
}

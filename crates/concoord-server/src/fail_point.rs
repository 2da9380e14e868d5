//! Fail points: steps at which a test can end the process or make an operation fail.
//!
//! They exist only with the feature `failpoints`, and do nothing without it. The environment
//! variable `FAILPOINTS` sets what happens at each one. For example,
//! `driver::view=3*off->return(abort)` ends the process before it handles the fourth change of the
//! view. The fail points of file operations are in `storage/file_io.rs`.

use concoord_core::replica::{Action, Event, WorkerAction};

/// Ends the process if the fail point `name` is set.
#[cfg(feature = "failpoints")]
pub(crate) fn maybe_abort(name: &str) {
    fail::fail_point!(name, |_| std::process::abort());
}

#[cfg(not(feature = "failpoints"))]
pub(crate) const fn maybe_abort(_: &str) {}

/// Ends the process or returns an error (EIO) if the fail point `name` is set to do so.
#[cfg(feature = "failpoints")]
pub(crate) fn maybe_fail(name: &str) -> std::io::Result<()> {
    fail::fail_point!(name, |what| match what.as_deref() {
        Some("abort") => std::process::abort(),
        _ => Err(rustix::io::Errno::IO.into()),
    });
    Ok(())
}

#[cfg(not(feature = "failpoints"))]
#[expect(clippy::unnecessary_wraps, reason = "it fails with the feature only")]
pub(crate) const fn maybe_fail(_: &str) -> std::io::Result<()> {
    Ok(())
}

/// Returns the name of the fail point before an action.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other actions share one fail point")]
pub(crate) const fn before_action(action: &Action) -> &'static str {
    match action {
        Action::Answer(..) => "driver::answer",
        Action::Persist(_) => "driver::persist",
        Action::Save(_) => "driver::save",
        Action::Store(_) => "driver::store",
        Action::Send(..) => "driver::send",
        Action::Contacts(_) => "driver::contacts",
        Action::View(_) => "driver::view",
        Action::Worker(WorkerAction::Apply { .. }) => "worker::apply",
        Action::Worker(WorkerAction::SaveChanges(..)) => "worker::snapshot",
        Action::Worker(WorkerAction::Restore(_) | WorkerAction::Open(_)) => "worker::restore",
        _ => "driver::act",
    }
}

/// Returns the name of the fail point before the core receives an event of the worker.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other events share one fail point")]
pub(crate) const fn before_worker_event(event: &Event) -> &'static str {
    match event {
        Event::Done(..) => "worker::done",
        Event::Changes(..) => "worker::frozen",
        Event::Restored(_) => "worker::restored",
        _ => "worker::failed",
    }
}

//! Removes the children of removed objects.
//!
//! An index can declare that its objects (the *children*) refer to a *parent* object, and are
//! removed with that parent. The removal of the children of one parent is a *cascade*.
//!
//! Cascades run after a step has done its own work, when nothing can be undone any more. One step
//! removes only a limited number of children, so that other calls don't wait long. An unfinished
//! cascade is stored in the header of the parent's class, and the steps that fire timers continue
//! it. The descendants of a child are removed before the next child, so few cascades are unfinished
//! at a time.
//!
//! The cascade of an erasure also reaches the jobs that methods of the parent have started.

use pyo3::prelude::*;
use pyo3::types::{PyString, PyTuple};

use super::timer_calls;
use crate::base::classes::{Key, REMOVING_HOOK};
use crate::calls::methods;
use crate::objects::headers::Cascade;
use crate::objects::references::{self, Child, OnRemove};
use crate::runner::Runner;
use crate::runner::duties::Kind;
use crate::runner::steps::{self, Seed};
use crate::runner::unit::{Access, Unit};

/// One step removes at most this many objects in cascades, counting children and further
/// descendants.
const REMOVED_MAX: usize = 250;

/// A child whose class has the hook `__concoord_removing__` counts as this many objects towards
/// [`REMOVED_MAX`].
const HOOK_WEIGHT: usize = 10;

/// The method of a job that erases the job, at once or when it ends.
const ERASE_JOB: &str = "_erase";

/// Runs cascades (removals of the children of removed objects) during one step, and counts how many
/// more objects that step may remove.
pub(crate) struct Cascades<'a, 'py> {
    py: Python<'py>,
    runner: &'a Runner,
    left: usize,
}

impl<'a, 'py> Cascades<'a, 'py> {
    pub(crate) const fn new(py: Python<'py>, runner: &'a Runner) -> Self {
        Self { py, runner, left: REMOVED_MAX }
    }

    /// Starts to remove the children of the objects that the running step has just removed.
    pub(crate) fn begin_new(&mut self) -> PyResult<()> {
        for parent in self.runner.new_cascades().take_parents() {
            self.remove_children(&parent)?;
        }
        Ok(())
    }

    /// Continues the cascades (removals of the children of removed objects) that earlier steps have
    /// left unfinished.
    pub(crate) fn resume(&mut self) -> PyResult<()> {
        let objects = self.runner.objects();
        while self.left > 0
            && let Some(parent) = objects.headers().find_cascade(objects.classes(), |_| true)
        {
            self.remove_children(&parent)?;
        }
        Ok(())
    }

    /// Removes the children of `parent`, until none is left or the step has reached
    /// [`REMOVED_MAX`].
    fn remove_children(&mut self, parent: &Key) -> PyResult<()> {
        let objects = self.runner.objects();
        let headers = objects.headers();
        let Some(cascade) = headers.cascade(parent) else { return Ok(()) };
        // The removal of the parent may have been undone. Its children must then stay.
        if objects.exists(parent) {
            headers.end_cascade(parent);
            return Ok(());
        }
        let own_name = Cascade::root_for(parent);
        let root = cascade.root.as_ref().unwrap_or(&own_name);
        let is_root = cascade.root.is_none();
        // The root is the object whose removal has started the cascades. Its name can't be reused
        // until all its descendants are gone, so finish the cascades of the descendants first.
        while is_root
            && cascade.has_begun
            && self.left > 0
            && let Some(descendant) =
                headers.find_cascade(objects.classes(), |it| it.root.as_ref() == Some(root))
        {
            self.remove_children(&descendant)?;
        }
        let mut has_begun = cascade.has_begun;
        loop {
            let count = self.left.max(1);
            let mut children =
                references::children(self.py, objects, parent, OnRemove::Cascade, count)?;
            let are_jobs = children.is_empty() && cascade.is_erasure;
            if are_jobs {
                children = references::started_jobs(self.py, objects, parent, count)?;
            }
            let may_have_descendants = is_root && has_begun && self.left == 0;
            if children.is_empty() && !may_have_descendants {
                headers.end_cascade(parent);
                return Ok(());
            }
            if self.left == 0 {
                return Ok(());
            }
            has_begun = true;
            headers.change_cascade(parent, |it| it.has_begun = true);
            objects.fetch(&Vec::from_iter(children.iter().map(|child| child.key.clone())));
            for child in children {
                // The hook of an earlier child may have removed this child, or given it another
                // parent.
                if self.left > 0 && child.is_listed(objects) {
                    if are_jobs {
                        self.erase_job(&child)?;
                    } else {
                        self.remove(&child.key, cascade.is_erasure)?;
                    }
                    headers.change_cascade(&child.key, |it| it.root = Some(root.clone()));
                    self.begin_new()?;
                }
            }
        }
    }

    /// Tells a job that its starter is erased. A job that can't take note of that is erased at once.
    fn erase_job(&mut self, job: &Child<'_>) -> PyResult<()> {
        let Self { py, runner, .. } = *self;
        self.left = self.left.saturating_sub(HOOK_WEIGHT);
        steps::reseed(py, runner, &Seed::Removal(&job.key))?;
        timer_calls::call_hook(runner, &job.key, ERASE_JOB, PyTuple::empty(py), None)?;
        if job.is_listed(runner.objects()) {
            self.remove(&job.key, true)?;
            runner.new_cascades().add_erased(&job.key);
        }
        Ok(())
    }

    fn remove(&mut self, child: &Key, is_erasure: bool) -> PyResult<()> {
        let Self { py, runner, .. } = *self;
        timer_calls::load_for_removal(py, runner, child);
        let has_hook = child.class.has(py, REMOVING_HOOK);
        if runner.objects().find(py, child).is_unloadable() {
            // Removing an object that can't be loaded searches the whole table of its class. That
            // is slow, so this step removes no further child.
            self.left = 0;
        }
        self.left = self.left.saturating_sub(if has_hook { HOOK_WEIGHT } else { 1 });
        if has_hook {
            runner.begin_cascade(child, is_erasure);
            self.call_hook(child)?;
        }
        if runner.remove(py, child)? {
            runner.notes().add_removal(child);
        }
        Ok(())
    }

    /// Calls `__concoord_removing__` of a child. An exception of the hook is reported, and does not
    /// prevent the removal.
    fn call_hook(&self, child: &Key) -> PyResult<()> {
        let Self { py, runner, .. } = *self;
        steps::reseed(py, runner, &Seed::Removal(child))?;
        let unit = Unit {
            method: REMOVING_HOOK,
            ..Unit::new(py, Kind::CascadeHook, child, Access::Change)
        };
        let called = runner.run(py, unit, |frame, _| {
            methods::run_removing_hook(py, runner, frame).map(|()| py.None().into_bound(py))
        });
        let Err(error) = called.map_err(PyErr::from) else { return Ok(()) };
        methods::report_failure(runner, child, &PyString::new(py, REMOVING_HOOK), &error)?;
        runner.host().warn_of_removal(py, &child.class.name, error.value(py))
    }
}

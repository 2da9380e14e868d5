//! Tests of the store. Those that take a [`Place`](support::Place) run with each backend.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a failed test stops")]

/// Runs each of these functions as a test with each backend.
macro_rules! with_each_backend {
    ($($test:ident),* $(,)?) => {
        mod memory {
            $(#[test] fn $test() { super::$test(crate::support::Place::Memory); })*
        }
        mod sqlite {
            $(#[test] fn $test() { super::$test(crate::support::Place::Sqlite); })*
        }
        mod scratch {
            $(#[test] fn $test() { super::$test(crate::support::Place::Scratch); })*
        }
    };
}

mod damage;
mod files;
mod overlays;
mod stores;
mod streams;
mod support;

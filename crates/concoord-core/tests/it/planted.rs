//! Bugs that `tests/long/planted` adds to a copy of the core. The checks of the simulation must find
//! each of them. `--nocapture` prints a table of the seeds and the checks that found them.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use concoord_core::planted::plant;
use concoord_protocol::view::Role;

use crate::event_faults::event_faults;
use crate::regressions::{catch_up_while_checkpoints_fail, hidden_removal, lagging_quorum};
use crate::repairs::differences_under_faults;
use crate::sessions::cut_off_follower;
use crate::sim::{
    SECOND, cluster, durable_faults, durable_lock_faults, hosted_faults, lock_faults,
    members_change, recover_and_check, survive_faults,
};
use crate::slow_units::{any_speeds, cold_workers, overload, silent_members};
use crate::store_faults::{damaged_store, names};
use crate::upgrade_faults::upgrades;
use crate::world::World;
use crate::world::disk::End;

/// How many seeds are tried before a bug counts as not found.
const SEEDS: u64 = 600;

// Fragments of the panic messages of the checks.
const APPLIED_TWICE: &str = "was appended twice";
const RECORDED_TWICE: &str = "is recorded again";
const LOST_WRITE: &str = "was acknowledged at";
const STALE_READ: &str = "was seen before";
const REPLICAS_DIFFER: &str = "differ";
const ANSWERED_BEFORE_DURABLE: &str = "answers at";
const TWO_LEADERS: &str = "two leaders in term";
const TERM_WENT_BACK: &str = "became";
const NO_READY_LEADER: &str = "no leader is ready";
const CALL_UNANSWERED: &str = "every call is answered in the end";
const WAITER_STARVED: &str = "a lock client waits for ever";
/// The consensus library checks how far a new leader's log is persisted.
const PERSISTED: &str = "assertion `left == right` failed\n  left: ";
const DISK_STATE_LOST: &str = "persisted records were lost or changed";
const FALSE_DIVERGENCE: &str = "no object has diverged";
const COPIES_STAY_DIFFERENT: &str = "the copies stay different";
const STORES_DIFFER: &str = "the stores of nodes";

fn faults(seed: u64) -> World {
    match seed % 3 {
        0 => durable_faults(seed),
        1 => members_change(seed),
        _ => survive_faults(seed),
    }
}

fn durable(seed: u64) -> World {
    if seed.is_multiple_of(2) { durable_faults(seed) } else { members_change(seed) }
}

/// Runs seeds with that bug until a check finds it. The check must be one of `by`, and the same
/// seed must pass without the bug.
fn is_found(bug: &'static str, by: &[&str], run: impl Fn(u64) -> World) {
    for seed in 0..SEEDS {
        plant(bug);
        let end = catch_unwind(AssertUnwindSafe(|| run(seed)));
        plant("");
        let Err(panic) = end else { continue };
        let reason = reason(panic.as_ref());
        let line = reason.lines().next().unwrap_or_default();
        let line: String = line.chars().take(60).collect();
        eprintln!("{bug:<34} {:>4} seeds  {line}", seed + 1);
        assert!(by.iter().any(|by| reason.contains(by)), "found by an unexpected check: {reason}");
        run(seed);
        return;
    }
    panic!("{bug} is not found by {SEEDS} seeds");
}

fn reason(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).into())).unwrap_or_default()
}

#[test]
fn acknowledgement_before_the_sync_is_found() {
    is_found(
        "ack-before-sync",
        &[ANSWERED_BEFORE_DURABLE, LOST_WRITE, TWO_LEADERS, REPLICAS_DIFFER, PERSISTED],
        durable,
    );
}

/// A voter elects a leader, restarts at once, and is asked for its vote by another candidate.
#[test]
fn vote_lost_in_a_restart_is_found() {
    is_found("vote-forgotten", &[TWO_LEADERS], |seed| {
        let mut world = World::new(seed);
        (world.same_host, world.durable) = (true, true);
        cluster(&mut world, 3);
        let first = world.leader();
        world.crash(first, End::Killed);
        let elected = |world: &World| (0..3).find(|node| world.leads(*node));
        world.run_until(5 * SECOND, |world| elected(world).is_some());
        let Some(elected) = elected(&world) else { return world };
        let voter = 3 - first - elected;
        for node in [elected, voter] {
            world.crash(node, End::Killed);
        }
        world.start(first, vec![]);
        world.start(voter, vec![]);
        world.run_for(5 * SECOND);
        world
    });
}

/// The same leader may also be elected in a term again. The others then don't accept its log.
#[test]
fn term_lost_in_a_restart_is_found() {
    is_found(
        "term-forgotten",
        &[TWO_LEADERS, LOST_WRITE, REPLICAS_DIFFER, TERM_WENT_BACK, NO_READY_LEADER],
        durable,
    );
}

#[test]
fn repeated_call_that_runs_again_is_found() {
    is_found("no-dedupe", &[APPLIED_TWICE, RECORDED_TWICE, LOST_WRITE], faults);
}

#[test]
fn lost_reply_is_found() {
    is_found("reply-forgotten", &["ended as Err(Refusal(Superseded))"], faults);
}

#[test]
fn a_read_without_a_quorum_is_found() {
    is_found("stale-read", &[STALE_READ], survive_faults);
}

#[test]
fn skipped_checksum_is_found() {
    is_found(
        "checksum-skipped",
        &["was accepted", "undamaged data was refused", DISK_STATE_LOST],
        durable,
    );
}

#[test]
fn accepted_torn_tail_is_found() {
    is_found("torn-tail-taken", &[DISK_STATE_LOST], durable);
}

#[test]
fn waiter_lost_with_the_holder_is_found() {
    is_found("lost-waiter", &[WAITER_STARVED, "still waits for the lock"], lock_faults);
}

#[test]
fn an_unchecked_guard_is_found() {
    is_found("guard-unchecked", &["two held the lock", "whose session was over"], lock_faults);
}

#[test]
fn a_session_confirmed_without_a_leader_is_found() {
    is_found(
        "session-confirmed-without-leader",
        &["the cut-off follower answers"],
        cut_off_follower,
    );
}

#[test]
fn a_snapshot_without_parked_calls_is_found() {
    let by = [
        WAITER_STARVED,
        REPLICAS_DIFFER,
        "ended as",
        "the lock is still held",
        "still waits for the lock",
    ];
    is_found("parked-forgotten", &by, |seed| {
        if seed.is_multiple_of(2) { durable_lock_faults(seed) } else { lock_faults(seed) }
    });
}

#[test]
fn a_reordered_entry_is_found() {
    is_found("entry-reordered", &[REPLICAS_DIFFER, LOST_WRITE], faults);
}

#[test]
fn a_snapshot_without_sessions_is_found() {
    let by = [APPLIED_TWICE, LOST_WRITE, REPLICAS_DIFFER, FALSE_DIVERGENCE];
    is_found("snapshot-without-sessions", &by, durable);
}

#[test]
fn a_removal_without_a_quorum_is_found() {
    is_found(
        "removed-without-quorum",
        &[LOST_WRITE, APPLIED_TWICE, STALE_READ, TWO_LEADERS, REPLICAS_DIFFER],
        survive_faults,
    );
}

#[test]
fn going_solo_without_proof_is_found() {
    is_found(
        "alone-without-proof",
        &[LOST_WRITE, APPLIED_TWICE, STALE_READ, TWO_LEADERS, REPLICAS_DIFFER],
        survive_faults,
    );
}

#[test]
fn an_election_with_a_stale_log_is_found() {
    is_found(
        "stale-log-elected",
        &[LOST_WRITE, TWO_LEADERS, REPLICAS_DIFFER, CALL_UNANSWERED],
        |seed| {
            let mut world = World::new(seed);
            lagging_quorum(&mut world);
            recover_and_check(&mut world);
            world
        },
    );
}

#[test]
fn a_solo_witness_is_found() {
    is_found(
        "witness-alone",
        &[LOST_WRITE, APPLIED_TWICE, STALE_READ, REPLICAS_DIFFER, CALL_UNANSWERED],
        crate::witness_clusters::restart_last_replica_beside_a_witness,
    );
}

#[test]
fn a_witness_that_drops_needed_log_is_found() {
    is_found(
        "witness-drops-needed-log",
        &[CALL_UNANSWERED],
        crate::witness_clusters::restart_witness_of_lagging_replica,
    );
}

#[test]
fn two_snapshots_saved_at_once_are_found() {
    // Only a witness saves snapshots.
    let run = crate::witness_clusters::durable_faults;
    is_found("two-saves", &["two snapshots are saved at once"], run);
}

#[test]
fn an_accepted_old_epoch_is_found() {
    is_found("old-epoch-accepted", &[LOST_WRITE, REPLICAS_DIFFER, CALL_UNANSWERED], durable);
}

#[test]
fn going_solo_after_a_missed_removal_is_found() {
    is_found("solo-after-missed-removal", &[TWO_LEADERS, REPLICAS_DIFFER], |seed| {
        let mut world = World::new(seed);
        hidden_removal(&mut world);
        recover_and_check(&mut world);
        world
    });
}

#[test]
fn a_missing_fallback_snapshot_is_found() {
    is_found(
        "no-fallback-snapshot",
        &["the lagging member gets no snapshot"],
        catch_up_while_checkpoints_fail,
    );
}

/// The bug shows only if the learner has entries that the other voter lacks, and that voter
/// continues alone.
#[test]
fn a_learner_counted_as_a_voter_is_found() {
    is_found("learner-counted", &[LOST_WRITE, STALE_READ, REPLICAS_DIFFER], |seed| {
        let mut world = World::new(seed);
        world.same_host = true;
        cluster(&mut world, 2);
        let (leader, other) = if world.leads(0) { (0, 1) } else { (1, 0) };
        for _ in 0..3 {
            world.add_client(60);
        }
        let newcomer = world.join(leader);
        let joined = |world: &World| world.role(leader, newcomer) == Some(Role::Learner);
        world.run_until(SECOND, joined);
        // The other voter hears nothing. The leader must not commit without it.
        world.sever(leader, other);
        world.run_for(SECOND / 4);
        world.crash(leader, End::Killed);
        world.run_for(SECOND);
        if !world.has_served(newcomer) && !world.is_up(leader) {
            world.crash(newcomer, End::Killed);
        }
        recover_and_check(&mut world);
        world
    });
}

#[test]
fn dropped_changes_of_an_incomplete_checkpoint_are_found() {
    is_found("incomplete-changes-dropped", &[STORES_DIFFER], hosted_faults);
}

#[test]
fn dropped_changes_of_a_merged_checkpoint_are_found() {
    is_found("merged-changes-dropped", &[STORES_DIFFER, REPLICAS_DIFFER], durable);
}

#[test]
fn a_checkpoint_without_late_results_is_found() {
    let by = [REPLICAS_DIFFER, CALL_UNANSWERED, FALSE_DIVERGENCE];
    is_found("late-results-omitted", &by, hosted_faults);
}

#[test]
fn a_deleted_record_that_stays_is_found() {
    is_found("deleted-record-kept", &[REPLICAS_DIFFER], durable);
}

#[test]
fn a_log_that_is_cut_before_its_checkpoint_is_stored_is_found() {
    is_found(
        "log-cut-before-commit",
        &["Gap {", "Truncated {", "a persisted snapshot is lost"],
        durable,
    );
}

#[test]
fn a_worker_that_forgets_unstored_records_is_found() {
    is_found("worker-told-early", &["are not its objects"], names);
}

#[test]
fn a_store_that_is_used_before_it_has_its_snapshot_is_found() {
    is_found("snapshot-not-awaited", &["lacks its snapshot"], durable);
}

#[test]
fn a_pause_without_a_checkpoint_is_found() {
    // The switch may also overtake the last steps of the old worker.
    let by = ["the draft lacks changes", CALL_UNANSWERED];
    is_found("pause-without-checkpoint", &by, upgrades);
}

#[test]
fn an_outdated_backup_is_found() {
    is_found("backup-outdated", &["the backup of node"], hosted_faults);
}

#[test]
fn an_outdated_record_that_is_loaded_is_found() {
    let by = [REPLICAS_DIFFER, FALSE_DIVERGENCE, LOST_WRITE, APPLIED_TWICE, STALE_READ];
    is_found("loaded-table-unchecked", &by, damaged_store);
}

#[test]
fn a_new_worker_that_does_not_wait_for_the_store_is_found() {
    let by = [REPLICAS_DIFFER, FALSE_DIVERGENCE, LOST_WRITE, "are not its objects"];
    is_found("store-not-awaited", &by, hosted_faults);
}

#[test]
fn dropped_changes_of_a_repeated_checkpoint_are_found() {
    is_found("repeated-changes-dropped", &[STORES_DIFFER, "are not its objects"], hosted_faults);
}

#[test]
fn a_reader_that_starts_without_a_read_index_is_found() {
    is_found("reader-starts-early", &["BeforeStart: item"], event_faults);
}

#[test]
fn a_cursor_that_passes_the_event_that_wakes_its_reader_is_found() {
    is_found("woken-reader-skips", &["Missing: item"], event_faults);
}

#[test]
fn wrong_skip_on_one_report_is_found() {
    is_found("skip-by-one", &[LOST_WRITE, STALE_READ, REPLICAS_DIFFER], any_speeds);
}

#[test]
fn wrong_skip_after_a_restart_is_found() {
    is_found("externalized-forgotten", &[LOST_WRITE, STALE_READ, REPLICAS_DIFFER], any_speeds);
}

#[test]
fn wrong_skip_of_a_slow_step_is_found() {
    is_found("slow-step-externalized", &[LOST_WRITE, STALE_READ, REPLICAS_DIFFER], silent_members);
}

#[test]
fn wrong_refusal_of_a_logged_call_is_found() {
    is_found("refusal-unchecked", &["a refused call has run"], overload);
}

#[test]
fn skip_after_the_short_limit_is_found() {
    is_found("no-retry", &[LOST_WRITE, STALE_READ, REPLICAS_DIFFER], cold_workers);
}

#[test]
fn loading_that_counts_as_running_is_found() {
    is_found("loading-counted", &[LOST_WRITE, STALE_READ, REPLICAS_DIFFER], cold_workers);
}

#[test]
fn difference_that_is_not_repaired_is_found() {
    is_found("contents-ignored", &[COPIES_STAY_DIFFERENT], differences_under_faults);
}

#[test]
fn repair_that_applies_later_entries_is_found() {
    let by = [
        "a snapshot is not older than the state",
        "a repair replaces the state by another state at the same index",
        "the code fits the state",
    ];
    is_found("repair-not-paused", &by, differences_under_faults);
}

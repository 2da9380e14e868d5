/*
 * Methods that run at the leader, for the model checker spin. `test_result_model.py` runs it, and
 * `docs/design/results.md` explains the rules.
 *
 * Modelled
 *
 * - Two replicas, either of which may lead. A deposed leader may go on running calls until it notices.
 * - The log is only the state that its committed entries produce. A replica has a copy of that state, which
 *   may be of any age.
 * - Call 0 belongs to a session that holds a hosted lock. The call may be cancelled, and the session may end.
 *   Call 1 is guarded by a built-in lock, which may pass on. Clients send both again at any time.
 * - Each run of a step writes a value that no other run writes.
 * - A result may be committed at any later time: also after a crash, an election or a restore.
 * - One read, at the leader or at a follower.
 * - Up to FAULTS faults: an election, a crash of the worker, a restore, a result that overtakes another, a
 *   result that arrives twice, and a leader that runs a call again. A lost result counts as a crash, since its
 *   leader knows of the loss.
 *
 * Left out
 *
 * - Raft itself, snapshots, and restarts. A restarted replica is a follower with an old copy.
 * - The way of the entry that begins a generation. The real leader commits and applies it in one action.
 * - Replies and refusals of calls, failing calls, and the holding back of commands.
 * - Results with several steps or in pieces, timers, parked calls, and time.
 * - Idempotency keys, predecessors, hosted guards, fencing tokens, and upgrades.
 *
 * Properties, each with a variable of that name
 *
 * - is_serial: each result that takes effect was computed on the records that precede it in the log.
 * - call_is_allowed: no call takes effect twice, or after its cancellation, its session or its guard.
 * - call_sees_ends: no call takes effect that has begun after the end of a session, and has not seen that end.
 * - read_is_right: a read returns a value that was the committed one at some time during the read. It sees
 *   each end of a session that was committed before it began.
 * - ends_settled: when nothing more can happen, each call has taken effect or is no longer allowed, the read
 *   has its answer, and no ended session holds the lock.
 *
 * Switches, for `spin -D`
 *
 * - FAULTS=n, NO_READ and NO_REFUSALS narrow the search. The last leaves out cancellations and guards.
 * - Each switch that `test_broken_rule_is_found` lists breaks one rule.
 */

#ifndef FAULTS
#define FAULTS 2
#endif

#define BIT(n) (1 << (n))

/* The steps 0 and 1 are the calls. */
#define END 2

#define NO_GENERATION 0
#define RESTORED_VALUE 1
#define VALUE_OF(generation, number) (5 * (generation) + (number))

typedef Records {
    unsigned value : 5;
    bit is_held               /* whether the session holds the hosted lock */
};

typedef Machine {
    Records records;
    unsigned generation : 3;
    unsigned number : 3;      /* of the last result of that generation that has taken effect */
    unsigned done : 2;        /* a set of calls */
    bit is_cancelled;
    bit has_ended;
    bit has_guard_passed;
    bit owes_end
};

typedef Worker {
    Records records;
    unsigned generation : 3;
    unsigned number : 3;      /* of its last result */
    unsigned ran : 3          /* a set of steps */
};

typedef Result {
    unsigned generation : 3;  /* NO_GENERATION marks a free place */
    unsigned number : 3;
    unsigned step : 2;
    bit is_held;

    /* Only the properties read these. */
    unsigned base : 5;
    bit has_missed_end
};

Machine log;
Machine copy[2];
Worker worker[2];
bit acts_as_leader[2];
bit leader;
byte generations, faults;

#define PLACES 3
Result proposed[PLACES];

/* The stages of the read. */
#define UNSENT 0
#define SENT 1
#define HAS_INDEX 2
#define HAS_RUN 3
#define ANSWERED 4
byte read_stage;
bit reader;
Worker read_from;

bit is_restored, has_run_again;

/* Only the properties read these. */
int values_during_read;
bit read_follows_end;
bit is_serial = 1, call_is_allowed = 1, call_sees_ends = 1, read_is_right = 1, ends_settled = 1;

#define IS_NEW(state, call) (!(state.done & BIT(call)))
#define IS_WANTED(state, call) (call != 0 || !state.is_cancelled && !state.has_ended)
#define IS_GUARD_VALID(state, call) (call != 1 || !state.has_guard_passed)
#define IS_ALLOWED(state, call) (IS_NEW(state, call) && IS_WANTED(state, call) && IS_GUARD_VALID(state, call))

#define IS_CURRENT(r) (copy[r].records.value == log.records.value && copy[r].generation == log.generation \
    && copy[r].number == log.number && copy[r].done == log.done && copy[r].is_cancelled == log.is_cancelled \
    && copy[r].has_ended == log.has_ended && copy[r].has_guard_passed == log.has_guard_passed \
    && copy[r].owes_end == log.owes_end && copy[r].records.is_held == log.records.is_held)

#define HAS_WORKER(r) (acts_as_leader[r] && worker[r].generation != NO_GENERATION \
    && worker[r].generation == copy[r].generation)
#define MUST_RUN_END(r) (copy[r].owes_end && !(worker[r].ran & BIT(END)))

/* The real leader knows each commit, and applies it before it runs anything. */
#ifdef RUNS_BEHIND_THE_LOG
#define MAY_RUN(r) (HAS_WORKER(r) && proposed[PLACES - 1].generation == NO_GENERATION)
#else
#define MAY_RUN(r) (HAS_WORKER(r) && proposed[PLACES - 1].generation == NO_GENERATION \
    && (r != leader || IS_CURRENT(r)))
#endif

#ifdef CALLS_OVERTAKE_ENDS
#define MAY_CALL(r, call) (MAY_RUN(r) && IS_ALLOWED(copy[r], call) && !(worker[r].ran & BIT(call)))
#else
#define MAY_CALL(r, call) (MAY_RUN(r) && IS_ALLOWED(copy[r], call) && !(worker[r].ran & BIT(call)) \
    && !MUST_RUN_END(r))
#endif

inline copy_records(to, from) {
    to.value = from.value;
    to.is_held = from.is_held
}

inline catch_up(r) {
    copy_records(copy[r].records, log.records);
    copy[r].generation = log.generation;
    copy[r].number = log.number;
    copy[r].done = log.done;
    copy[r].is_cancelled = log.is_cancelled;
    copy[r].has_ended = log.has_ended;
    copy[r].has_guard_passed = log.has_guard_passed;
    copy[r].owes_end = log.owes_end
}

inline clear(it) {
    it.records.value = 0;
    it.records.is_held = 0;
    it.generation = NO_GENERATION;
    it.number = 0;
    it.ran = 0
}

inline end_generation() {
    log.generation = NO_GENERATION;
    log.number = 0
}

/* The worker starts from the records that the leader has once it has applied this entry. */
inline begin_generation() {
    generations++;
    assert(generations < 6);
    log.generation = generations;
    log.number = 0;
    catch_up(leader);
    clear(worker[leader]);
    copy_records(worker[leader].records, log.records);
    worker[leader].generation = generations
}

inline run_step(r, which) {
    place = (proposed[0].generation == NO_GENERATION -> 0 : (proposed[1].generation == NO_GENERATION -> 1 : 2));
    proposed[place].base = worker[r].records.value;
    proposed[place].has_missed_end = which != END && log.has_ended && worker[r].records.is_held;
    worker[r].number++;
    worker[r].ran = worker[r].ran | BIT(which);
    worker[r].records.value = VALUE_OF(worker[r].generation, worker[r].number);
    worker[r].records.is_held = worker[r].records.is_held && which != END;
    proposed[place].generation = worker[r].generation;
    proposed[place].number = worker[r].number;
    proposed[place].step = which;
    proposed[place].is_held = worker[r].records.is_held;
    place = 0
}

inline set_value(new_value) {
    log.records.value = new_value;
    if
    :: read_stage != UNSENT && read_stage != ANSWERED -> values_during_read = values_during_read | BIT(new_value)
    :: else
    fi
}

#ifdef IGNORES_GENERATION
#define IS_PRESENT(it) (log.generation != NO_GENERATION)
#else
#define IS_PRESENT(it) (it.generation == log.generation)
#endif

#ifdef IGNORES_NUMBER
#define IS_NEXT(it) 1
#else
#define IS_NEXT(it) (it.number == log.number + 1)
#endif

#if defined(TRUSTS_NEW)
#define IS_STILL_ALLOWED(it) (it.step == END || IS_WANTED(log, it.step) && IS_GUARD_VALID(log, it.step))
#elif defined(TRUSTS_SESSION)
#define IS_STILL_ALLOWED(it) (it.step == END || IS_NEW(log, it.step) && IS_GUARD_VALID(log, it.step))
#elif defined(TRUSTS_GUARD)
#define IS_STILL_ALLOWED(it) (it.step == END || IS_NEW(log, it.step) && IS_WANTED(log, it.step))
#else
#define IS_STILL_ALLOWED(it) (it.step == END || IS_ALLOWED(log, it.step))
#endif

inline apply(it) {
    if
    :: IS_PRESENT(it) && IS_NEXT(it) && IS_STILL_ALLOWED(it) ->
        is_serial = is_serial && it.base == log.records.value;
        call_is_allowed = call_is_allowed && (it.step == END || IS_ALLOWED(log, it.step));
        call_sees_ends = call_sees_ends && !it.has_missed_end;
        log.number = it.number;
        set_value(VALUE_OF(it.generation, it.number));
        log.records.is_held = it.is_held;
        if
        :: it.step == END -> log.owes_end = 0
        :: else -> log.done = log.done | BIT(it.step)
        fi
    :: IS_PRESENT(it) && !(IS_NEXT(it) && IS_STILL_ALLOWED(it)) ->
#ifdef VOID_KEEPS_GENERATION
        skip
#else
        end_generation()
#endif
    :: else
    fi
}

inline move(to, from) {
    to.generation = from.generation;
    to.number = from.number;
    to.step = from.step;
    to.is_held = from.is_held;
    to.base = from.base;
    to.has_missed_end = from.has_missed_end
}

/* Commits a result, and moves the later ones up. */
inline commit(at) {
    apply(proposed[at]);
    for (place : at .. PLACES - 2) {
        move(proposed[place], proposed[place + 1])
    }
    move(proposed[PLACES - 1], no_result);
    place = 0
}

#define IS_PROPOSED(at) (proposed[at].generation != NO_GENERATION)
#define OVERTAKES(at) (at > 0 && proposed[0].generation == proposed[at].generation \
    || at > 1 && proposed[1].generation == proposed[at].generation)

inline answer(seen) {
    read_is_right = (values_during_read & BIT(seen.value)) != 0 && !(read_follows_end && seen.is_held);
    read_stage = ANSWERED;
    values_during_read = 0;
    read_follows_end = 0;
    clear(read_from)
}

#ifdef FOLLOWER_OVERTAKES_END
#define FOLLOWER_MAY_READ 1
#else
#define FOLLOWER_MAY_READ !copy[reader].owes_end
#endif

#ifdef READ_OVERTAKES_END
#define LEADER_MAY_READ 1
#else
#define LEADER_MAY_READ !MUST_RUN_END(reader)
#endif

inline step_down(r) {
#ifndef DEPOSED_KEEPS_CHANGES
    clear(worker[r]);
#endif
    acts_as_leader[r] = 0
}

#if defined(READ_IGNORES_RESULT)
#define HAS_READS_RESULT 1
#elif defined(READ_IGNORES_GENERATION)
#define HAS_READS_RESULT (copy[reader].number >= read_from.number)
#else
#define HAS_READS_RESULT (copy[reader].generation == read_from.generation \
    && copy[reader].number >= read_from.number)
#endif

#define USES_COPY(r) (acts_as_leader[r] || reader == r && (read_stage == HAS_INDEX || read_stage == HAS_RUN))

#define FOR_EACH_REPLICA(r) \
    :: d_step { USES_COPY(r) && !IS_CURRENT(r) -> catch_up(r) } \
    :: d_step { acts_as_leader[r] && r != leader -> step_down(r) } \
    :: d_step { MAY_RUN(r) && MUST_RUN_END(r) -> run_step(r, END) } \
    :: d_step { MAY_CALL(r, 0) -> run_step(r, 0) } \
    :: d_step { MAY_CALL(r, 1) -> run_step(r, 1) }

inline send_read(r) {
    read_stage = SENT;
    reader = r;
    values_during_read = BIT(log.records.value);
    read_follows_end = log.has_ended
}

/* A restore ends the sessions that its backup has. */
inline restore(is_held_in_backup, is_owed) {
    faults++;
    is_restored = 1;
    set_value(RESTORED_VALUE);
    log.records.is_held = is_held_in_backup;
    log.has_ended = 1;
    log.owes_end = is_owed;
#ifndef RESTORE_KEEPS_GENERATION
    end_generation()
#endif
}

#ifdef BACKUP_DROPS_ENDS
#define BACKUP_OWES_END 0
#else
#define BACKUP_OWES_END 1
#endif

#ifdef NO_READ
#define MAY_READ 0
#else
#define MAY_READ (read_stage == UNSENT)
#endif

#ifdef NO_REFUSALS
#define MAY_REFUSE 0
#else
#define MAY_REFUSE 1
#endif

#define MAY_RESTORE (faults < FAULTS && !is_restored)

#define FOR_EACH_PLACE(at) \
    :: d_step { IS_PROPOSED(at) && !OVERTAKES(at) -> commit(at) }

active proctype cluster() {
    byte place;
    Result no_result;
    d_step {
        log.records.is_held = 1;
        acts_as_leader[leader] = 1
    }
    do
    :: atomic {
        /* What must happen in the end. */
        skip;
        if
        FOR_EACH_REPLICA(0)
        FOR_EACH_REPLICA(1)
        FOR_EACH_PLACE(0)
        FOR_EACH_PLACE(1)
        FOR_EACH_PLACE(2)
        :: d_step { !HAS_WORKER(leader) && IS_CURRENT(leader) -> begin_generation() }

        /* The read. Only the real leader can confirm a read index, for itself or for a follower. */
        :: d_step {
            read_stage == SENT && (reader == leader || !acts_as_leader[reader]) ->
#ifndef READ_WITHOUT_INDEX
            catch_up(reader);
#endif
            read_stage = HAS_INDEX
        }
        :: d_step {
            read_stage == HAS_INDEX && !acts_as_leader[reader] && FOLLOWER_MAY_READ ->
            if
            :: worker[reader].number > 0 -> answer(worker[reader].records)
            :: else -> answer(copy[reader].records)
            fi
        }
        :: d_step {
            read_stage == HAS_INDEX && HAS_WORKER(reader) && LEADER_MAY_READ ->
            copy_records(read_from.records, worker[reader].records);
            read_from.generation = worker[reader].generation;
            read_from.number = worker[reader].number;
            read_stage = HAS_RUN
        }
        :: d_step { read_stage == HAS_RUN && HAS_READS_RESULT -> answer(read_from.records) }
        :: d_step {
            read_stage == HAS_RUN && copy[reader].generation != read_from.generation ->
            clear(read_from);
            read_stage = HAS_INDEX
        }

        :: else ->
            ends_settled = !IS_ALLOWED(log, 0) && !IS_ALLOWED(log, 1) &&
                (read_stage == UNSENT || read_stage == ANSWERED) && !(log.has_ended && log.records.is_held)
        fi;
        assert(is_serial);
        assert(call_is_allowed);
        assert(call_sees_ends);
        assert(read_is_right);
        assert(ends_settled)
    }

    /* What may happen. */
    :: d_step { MAY_READ -> send_read(0) }
    :: d_step { MAY_READ -> send_read(1) }
    :: d_step { MAY_REFUSE && !log.is_cancelled && IS_ALLOWED(log, 0) -> log.is_cancelled = 1 }
    :: d_step { MAY_REFUSE && IS_ALLOWED(log, 1) -> log.has_guard_passed = 1 }
    :: d_step { !log.has_ended -> log.has_ended = 1; log.owes_end = 1 }

    /* Faults. */
    :: d_step {
        faults < FAULTS ->
        faults++;
        leader = !leader;
        acts_as_leader[leader] = 1;
        clear(worker[leader]);
#ifndef TERM_KEEPS_GENERATION
        end_generation()
#endif
    }
    :: d_step { faults < FAULTS && HAS_WORKER(leader) -> faults++; clear(worker[leader]) }
    :: d_step { faults < FAULTS && IS_PROPOSED(1) && OVERTAKES(1) -> faults++; commit(1) }
    :: d_step { faults < FAULTS && IS_PROPOSED(2) && OVERTAKES(2) -> faults++; commit(2) }
    :: d_step { faults < FAULTS && IS_PROPOSED(0) -> faults++; apply(proposed[0]) }
    :: d_step {
        faults < FAULTS && !has_run_again && MAY_RUN(leader) && !MUST_RUN_END(leader) &&
            (worker[leader].ran & BIT(0)) ->
        faults++;
        has_run_again = 1;
        run_step(leader, 0)
    }

    /* The backup is from before the end of the session, from when that end was owed, or from later. */
    :: d_step { MAY_RESTORE -> restore(1, 1) }
    :: d_step { MAY_RESTORE && log.has_ended -> restore(1, BACKUP_OWES_END) }
    :: d_step { MAY_RESTORE && !log.records.is_held -> restore(0, 0) }
    od
}

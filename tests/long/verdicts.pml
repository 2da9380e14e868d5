/*
 * Verdicts and repairs of three replicas, for the model checker spin. `test_verdict_model.py` runs it.
 * The rules are those of `replica::health::verdicts`, `replica::health::copies` and `journal` in
 * concoord-core. The comments name the functions that they stand for.
 *
 * Modelled
 *
 * - One step, which is one call. Its method has the short time limit until the penalty ends.
 * - The log is one committed sequence, which each replica applies at its own pace. It begins with a
 *   comparison and the step. A proposal is committed at once or never: to commit it late is much like
 *   applying it late.
 * - Each run has any outcome: the worker may be cold or warm, fast or slow, and may hang or crash.
 * - A report may be lost, or arrive after its sender has restarted.
 * - A client takes the answer as soon as any replica would give it.
 * - Up to FAULTS faults, in any order: a restart, a change of the leader, a silent replica, a worker that
 *   can't be started, a need for a repair, a repair that is given up, and the end of the penalty.
 *   Only one replica is silent at a time, and only one can't start a worker. The latter may last for ever.
 *
 * Left out
 *
 * - Raft's elections, snapshots for members that lack the step, witnesses, learners and upgrades. No rule
 *   here changes the members, so they are constant.
 * - Time. A replica that is held to be silent is cut off, and an end of the wait for an offer is a choice.
 * - Steps with several units, blocks, reads, and the loss of power.
 * - The answers of a leader that has run a skipped step, once its copy counts: that undoes the skip.
 * - The records of a repair. A copy is only what has become of the step.
 *
 * Properties, each with a variable of that name
 *
 * - answer_stays: no answered step is skipped while all members respond.
 * - loss_is_excused: if one is silent, an answered step is skipped only if it has crashed or exceeded a
 *   full limit at all others that can run it, and the leader has reported the skip.
 * - repair_keeps_knowledge: no repair makes a replica forget that it has run a step without a verdict.
 * - ends_settled: once the faults are over, the step gets a verdict or has run, nobody waits any more, and
 *   the copies are equal. A replica that never gets a worker has no copy to compare.
 * - log_is_bounded: no follower proposes comparisons for ever.
 *
 * Switches, for `spin -D`
 *
 * - FAULTS=n, NO_RESTART, NO_PARDON and QUICK_CALL narrow the search. A quick call takes long only for
 *   loading its object. ONLY_LOSSES checks only the first three properties, which needs far fewer states.
 * - OLD_RULES selects release 2.2: loading counts towards the limit, and there is no retry, abstention or
 *   repair.
 * - NO_RETRY, NO_PAUSE, NO_ABSTENTION, ABSTAINER_RUNS, FORGETS_ANSWER and FORGETS_PENALTY each break one
 *   rule.
 */

#ifndef FAULTS
#define FAULTS 2
#endif

#ifdef OLD_RULES
#define NO_RETRY
#define NO_ABSTENTION
#endif

#define NOBODY 3
#define LOG_MAX 14

/* What has become of the step. */
#define OPEN 0
#define RAN 1
#define SKIPPED 2

/* Why a worker waits for a verdict. */
#define FAILED 1
#define HELD 2

/* Attempt 0 is the first, and attempt 1 follows a retry. A set of attempts has one bit for each. */
#define BIT(n) (1 << (n))

typedef Replica {
    unsigned applied : 4;
    unsigned result : 2;
    unsigned waits : 2;
    unsigned echoed : 2;       /* the abstentions that the present leader may know */
    unsigned visit : 4;        /* the index of the comparison at which it is being repaired */
    bit diverged;
    bit lags;
    bit stuck;

    /* These outlast a restart. */
    unsigned quarantined : 2;
    bit externalized;
    bit stored;                /* a checkpoint has the result */
    bit cut_short              /* attempt 0 has exceeded only the short limit */
};
Replica rep[3];

/* The log, as the indexes of its entries; 0 if there is none. A second verdict on an attempt has no effect,
   and is not stored. */
#define STEP_AT 2
byte last = STEP_AT;
byte retry_at, verdict_at, pardon_at;
short comparisons = BIT(1);    /* a set of indexes */
bit is_skip;                   /* else the verdict is Keep */

byte leader = 0;
short offers;         /* the comparisons that it has applied as the leader */
byte silent = NOBODY;
byte no_process = NOBODY;
byte faults;
bit is_calm;          /* the faults are over */

/* Only the properties read these. */
bit is_answered, was_any_silent, was_excused;
bit is_skip_undone;    /* the copy of a leader that has run the skipped step has come to count */
bit answer_stays = 1, loss_is_excused = 1, repair_keeps_knowledge = 1, ends_settled = 1;
bit log_is_bounded = 1;

#define ANY(test) (test(0) || test(1) || test(2))
#define ALL(test) (test(0) && test(1) && test(2))

#define APPLIED(r, index) (index > 0 && rep[r].applied >= index)
#define ATTEMPT(r) APPLIED(r, retry_at)
#define UNDECIDED (retry_at > 0)
#define IS_FINAL(r) (rep[r].externalized || APPLIED(r, verdict_at))
#define IS_PENALIZED(r) (!APPLIED(r, pardon_at))
#define HAS_SHORT_LIMIT(r) (IS_PENALIZED(r) && !IS_FINAL(r) && ATTEMPT(r) == 0)
#define LACKS_WORKER(r) (no_process == r || rep[r].stuck)
#define FOLLOWS(r) (r != leader && r != silent)

/* `Replica::has_wrong_state` */
#define SERVES(r) (!rep[r].diverged && !rep[r].visit)
#define ANSWERS(r) (SERVES(r) && rep[r].result == RAN)

/* Ends each action. */
inline check() {
    is_answered = is_answered || !is_skip_undone && ANY(ANSWERS);
    answer_stays = !(is_answered && is_skip && !was_any_silent);
    assert(answer_stays);
    loss_is_excused = !(is_answered && is_skip && !was_excused);
    assert(loss_is_excused)
}

inline append() {
    log_is_bounded = last < LOG_MAX;
    assert(log_is_bounded);
    last++
}

/* ---- The worker and the journal ---- */

/* `CrashRecord::check` */
#define IS_BARRED(r) (rep[r].quarantined >= BIT(ATTEMPT(r)) && !APPLIED(r, verdict_at))
#define IS_DUE(r) (rep[r].applied >= STEP_AT && rep[r].result == OPEN && !rep[r].waits && !LACKS_WORKER(r))
#define CAN_RUN(r) (IS_DUE(r) && !IS_BARRED(r))

inline finish(r, outcome) {
    rep[r].result = outcome;
    rep[r].externalized = 1;
    rep[r].waits = 0;
    rep[r].lags = 0
}

/* `Journal::ended_in_unit` */
inline fail(r) {
    if
    :: IS_FINAL(r) -> rep[r].stuck = 1
    :: else ->
        rep[r].quarantined = rep[r].quarantined | BIT(ATTEMPT(r));
        rep[r].waits = FAILED
    fi
}

/* ---- Applying the log ---- */

#ifdef NO_PAUSE
#define IS_PAUSED(r) false
#else
#define IS_PAUSED(r) (rep[r].visit > 0)
#endif

/* `Follower::repair_cause`, and the conditions of `Follower::turn` */
#ifdef OLD_RULES
#define WANTS_REPAIR(r) false
#else
#define WANTS_REPAIR(r) (FOLLOWS(r) && !rep[r].visit && !LACKS_WORKER(leader) && \
    (rep[r].diverged || rep[r].stuck || rep[r].lags))
#endif

/* `is_sound` in `Copies::next` */
#define MAY_OFFER (!rep[leader].diverged)

/* The effect of SkipUnit or Retry on an unfinished step: `Journal::skip` */
inline end_attempt(r, attempt) {
    rep[r].quarantined = rep[r].quarantined | BIT(attempt);
    rep[r].waits = 0
}

/* To save states, a follower that needs no repair passes a comparison only with the next other entry. */
#define IS_BEHIND(r) (((BIT(last + 1) - 1 - comparisons) >> rep[r].applied) > 1)
#define STOPS_AT_COMPARISON(r) (r == leader || WANTS_REPAIR(r))
#define CAN_APPLY(r) (r != silent && !IS_PAUSED(r) && \
    (IS_BEHIND(r) || rep[r].applied < last && STOPS_AT_COMPARISON(r)))

inline apply(r) {
    do
    :: rep[r].applied = rep[r].applied + 1;
        if
        :: (comparisons & BIT(rep[r].applied)) && !STOPS_AT_COMPARISON(r)
        :: else -> break
        fi
    od;
    if
    :: rep[r].applied == retry_at ->
        if
        :: rep[r].result == OPEN -> end_attempt(r, 0)
        :: else
        fi
    :: rep[r].applied == verdict_at ->
        if
        :: is_skip && rep[r].result == OPEN -> end_attempt(r, UNDECIDED); finish(r, SKIPPED)
        :: is_skip && rep[r].result == RAN -> diverge(r)
        :: !is_skip && rep[r].waits == HELD -> finish(r, RAN)
        :: else -> rep[r].waits = 0
        fi
    :: comparisons & BIT(rep[r].applied) ->
        if
        :: r == leader && MAY_OFFER -> offers = offers | BIT(rep[r].applied)
        :: WANTS_REPAIR(r) -> rep[r].visit = rep[r].applied
        :: else
        fi
    :: else
    fi
}

/* ---- Verdicts ---- */

/* Whether the failure of r at the undecided attempt can reach another replica. Until the faults are over,
   any earlier report may do so. Then only those count that r still repeats. */
#define IS_QUARANTINED(r) ((rep[r].quarantined & BIT(UNDECIDED)) != 0)
#define WAITS(r, why) (rep[r].waits == why && ATTEMPT(r) == UNDECIDED)
#define REPORTS(r) (WAITS(r, FAILED) || !is_calm && IS_QUARANTINED(r))
#define HAS_FAILED(r) (REPORTS(r) || (rep[r].echoed & BIT(UNDECIDED)) != 0)

#define HAS_RUN(r) (rep[r].result != OPEN)

/* `Replica::handle_step_report` and `Journal::abstain` */
#ifdef NO_ABSTENTION
#define IS_ASKED(r) false
#else
#define IS_ASKED(r) (FOLLOWS(r) && (LACKS_WORKER(r) || rep[r].visit) && REPORTS(leader) && !HAS_RUN(r))
#endif
#ifdef FORGETS_ANSWER
#define HAS_ANSWERED(r) false
#else
#define HAS_ANSWERED(r) rep[r].externalized
#endif
#define ABSTAINS(r) (!verdict_at && IS_ASKED(r) && !HAS_ANSWERED(r) && !(rep[r].echoed & BIT(UNDECIDED)))

/* `Verdicts::report_attempt` and `Verdicts::handle_report` */
#define HEARS_FAILURE(r) (r == leader && ANY(HAS_FAILED) || r != leader && REPORTS(leader))
#define ASKS_TO_KEEP(r) (!verdict_at && r != silent && (WAITS(r, HELD) || ATTEMPT(r) == UNDECIDED && \
    HAS_RUN(r) && HEARS_FAILURE(r) || IS_ASKED(r) && HAS_ANSWERED(r)))

/* `Verdicts::end_failed_attempt`. With one silent replica, the other two are a majority. */
#define HAS_FAILED_OR_IS_SILENT(r) (HAS_FAILED(r) || r == silent)
#define CAN_END (!verdict_at && WAITS(leader, FAILED))
#define WAS_CUT_SHORT(r) (r != silent && rep[r].cut_short && UNDECIDED == 0)

/* `may_have_been_cut_short` */
#if defined(NO_RETRY)
#define NEEDS_RETRY false
#elif defined(FORGETS_PENALTY)
#define NEEDS_RETRY (ANY(WAS_CUT_SHORT) && IS_PENALIZED(leader))
#else
#define NEEDS_RETRY ANY(WAS_CUT_SHORT)
#endif

#ifdef OLD_RULES
#define LOGS_SKIP false
#else
#define LOGS_SKIP true
#endif

inline skip_step(is_logged) {
    printf("the leader %d commits SkipUnit\n", leader);
    append();
    verdict_at = last;
    is_skip = 1;
    was_any_silent = silent != NOBODY;
    was_excused = is_logged && !ANY(WAS_CUT_SHORT)
}

/* ---- Repairs and the leader ---- */

inline diverge(r) {
    rep[r].diverged = 1;
    offers = (r == leader -> 0 : offers)
}

/* `Follower::give_up` */
inline give_up(r) {
    rep[r].visit = 0;
    rep[r].lags = 0
}

inline lead(r) {
    printf("%d leads\n", r);
    leader = r;
    offers = 0;
    give_up(0); give_up(1); give_up(2);
    forget_echoes()
}

inline forget_echoes() {
    rep[0].echoed = 0; rep[1].echoed = 0; rep[2].echoed = 0
}

#define HAS_STEP_BEFORE_VISIT(r) (STEP_AT < rep[r].visit)
#define IS_OFFERED(r) ((offers & BIT(rep[r].visit)) != 0)
#define CAN_REPAIR(r) (rep[r].visit && IS_OFFERED(r) && !LACKS_WORKER(leader) && \
    (!HAS_STEP_BEFORE_VISIT(r) || rep[leader].result != OPEN))
#define IS_REFUSED(r) (rep[r].visit && \
    (LACKS_WORKER(leader) || rep[leader].applied >= rep[r].visit && !IS_OFFERED(r)))

inline repair(r) {
    printf("%d takes the state of the leader at entry %d\n", r, rep[r].visit);
    if
    :: HAS_STEP_BEFORE_VISIT(r) ->
        finish(r, rep[leader].result);
        rep[r].stored = 1
    :: else ->
        repair_keeps_knowledge = rep[r].result != RAN || verdict_at > 0;
        assert(repair_keeps_knowledge);
        rep[r].result = OPEN;
        rep[r].waits = 0
    fi;
    rep[r].applied = rep[r].visit;
    rep[r].diverged = 0;
    rep[r].stuck = 0;
    give_up(r)
}

/* The regular comparisons find this. They need no entries here. */
#define DIFFERS(r) (FOLLOWS(r) && !rep[r].diverged && !rep[r].visit && !rep[leader].diverged && \
    !IS_BEHIND(r) && !IS_BEHIND(leader) && \
    rep[r].result != OPEN && rep[leader].result != OPEN && rep[r].result != rep[leader].result)

/* `Copies::settle_leadership` and `Health::report_problem` */
#define IS_SOUND(r) (!rep[r].diverged && !rep[r].visit && !LACKS_WORKER(r))
#define TAKES_OVER(r) (FOLLOWS(r) && (rep[leader].diverged && IS_SOUND(r) || \
    !rep[leader].diverged && LACKS_WORKER(leader) && (rep[r].diverged || !LACKS_WORKER(r))))

/* ---- The actions of the rules ---- */

/* After such a verdict, only `ends_settled` and `log_is_bounded` can still fail. */
#ifdef ONLY_LOSSES
#define IS_OVER (verdict_at > 0 && (!is_skip || was_excused))
#else
#define IS_OVER false
#endif

proctype replica(byte me) provided (!IS_OVER) {
end:
    do
    :: d_step { CAN_APPLY(me) ->
        apply(me); printf("%d applies entry %d\n", me, rep[me].applied); check() }

    :: d_step { CAN_RUN(me) -> printf("%d runs the step quickly\n", me); finish(me, RAN); check() }
    /* `Journal::hold`: a cold or slow worker ends within its limit. */
    :: d_step { CAN_RUN(me) && !IS_FINAL(me) ->
        printf("%d runs the step slowly\n", me); rep[me].waits = HELD }
#ifdef OLD_RULES
    :: d_step { CAN_RUN(me) && HAS_SHORT_LIMIT(me) ->
        printf("%d is cold, and exceeds the short limit while it loads\n", me);
        rep[me].cut_short = 1; fail(me) }
#endif
#ifndef QUICK_CALL
    :: d_step { CAN_RUN(me) && HAS_SHORT_LIMIT(me) ->
        printf("%d exceeds the short limit\n", me); rep[me].cut_short = 1; fail(me) }
    :: d_step { CAN_RUN(me) -> printf("%d crashes, or exceeds a full limit\n", me); fail(me) }
#endif
    /* `Journal::report_quarantined` */
    :: d_step { IS_DUE(me) && IS_BARRED(me) -> rep[me].waits = FAILED }

    :: d_step { ASKS_TO_KEEP(me) ->
        printf("%d has run the step, and the leader commits Keep\n", me); append(); verdict_at = last }
    :: d_step { ABSTAINS(me) ->
        printf("%d abstains\n", me);
#ifndef ABSTAINER_RUNS
        end_attempt(me, UNDECIDED);
#endif
        rep[me].echoed = BIT(UNDECIDED) }
    :: d_step { me == leader && CAN_END && ALL(HAS_FAILED) -> skip_step(false); check() }
    :: d_step { me == leader && CAN_END && silent != NOBODY && ALL(HAS_FAILED_OR_IS_SILENT) ->
        if
        :: NEEDS_RETRY -> printf("the leader %d commits Retry\n", me); append(); retry_at = last;
            forget_echoes()
        :: else -> skip_step(LOGS_SKIP); check()
        fi }

    :: d_step { DIFFERS(me) -> printf("%d finds that it differs\n", me); diverge(me) }
    /* Proposals that the leader would refuse are left out: it ends its doubt within seconds. */
    :: d_step { WANTS_REPAIR(me) && (comparisons >> rep[me].applied) <= 1 && MAY_OFFER ->
        printf("%d has Compare committed\n", me); append(); comparisons = comparisons | BIT(last) }
    :: d_step { CAN_REPAIR(me) -> repair(me); check() }
    :: d_step { IS_REFUSED(me) -> printf("%d gets no offer\n", me); give_up(me); check() }
    :: d_step { TAKES_OVER(me) -> lead(me); check() }
    /* No voter is sound, or the handover takes too long. */
    :: d_step { me == leader && rep[me].diverged ->
        printf("the copy of the leader %d counts\n", me);
        rep[me].diverged = 0;
        is_skip_undone = is_skip_undone || is_skip && APPLIED(me, verdict_at) && rep[me].result == RAN;
        check() }
    od
}

/* ---- The faults ---- */

/* The replicas 1 and 2 begin alike, so the first fault need not hit the latter. */
#define MAY_FAIL (!is_calm && faults < FAULTS && (faults > 0 || me != 2))

inline restart(r) {
    printf("%d restarts\n", r);
    faults++;
    if
    :: !rep[r].stored -> rep[r].applied = 0; rep[r].result = OPEN
    :: else
    fi;
    rep[r].diverged = 0;
    rep[r].waits = 0;
    rep[r].stuck = 0;
    give_up(r);
    if
    :: r == leader -> lead(r)
    :: else
    fi;
    check()
}

proctype faults_of(byte me) provided (!IS_OVER) {
end:
    do
#ifndef NO_RESTART
    :: d_step { MAY_FAIL -> restart(me) }
    :: d_step { MAY_FAIL && rep[me].result != OPEN && !rep[me].stored -> rep[me].stored = 1; restart(me) }
#endif
    :: d_step { MAY_FAIL && FOLLOWS(me) -> faults++; lead(me); check() }
    :: d_step { MAY_FAIL && silent == NOBODY && FOLLOWS(me) ->
        printf("%d falls silent\n", me); faults++; silent = me; give_up(me); check() }
    :: d_step { MAY_FAIL && silent == NOBODY && FOLLOWS(me) ->
        printf("the leader %d falls silent\n", leader); faults++; silent = leader; lead(me); check() }
    :: d_step { silent == me -> printf("%d responds again\n", me); silent = NOBODY }
    :: d_step { MAY_FAIL && no_process == NOBODY ->
        printf("%d can't start a worker\n", me);
        faults++;
        no_process = me;
        rep[me].waits = (rep[me].waits == HELD -> 0 : rep[me].waits) }
    :: d_step { !is_calm && no_process == me -> printf("%d has a worker again\n", me); no_process = NOBODY }
#ifndef OLD_RULES
    :: d_step { MAY_FAIL && !rep[me].diverged ->
        printf("%d differs in another object\n", me); faults++; diverge(me) }
    :: d_step { MAY_FAIL && FOLLOWS(me) && !rep[me].lags && rep[me].result == OPEN ->
        printf("%d lags\n", me); faults++; rep[me].lags = 1 }
    :: d_step { MAY_FAIL && rep[me].visit ->
        printf("%d gives up its repair\n", me); faults++; give_up(me); check() }
#endif
#ifndef NO_PARDON
    :: d_step { MAY_FAIL && me == leader && !pardon_at && !verdict_at ->
        printf("the penalty ends\n"); faults++; append(); pardon_at = last }
#endif
    od
}

/* ---- The beginning and the end ---- */

#define IS_VISITING(r) (rep[r].visit > 0)
#define HAS_EXTERNALIZED(r) rep[r].externalized
#define IS_IDLE(r) (!IS_BEHIND(r) && !rep[r].waits)
#define IS_EQUAL(r) (no_process == r || !rep[r].diverged && !rep[r].stuck && \
    rep[r].result != OPEN && rep[r].result == rep[leader].result)

init {
    atomic {
        rep[0].applied = 1;
        offers = BIT(1);
        run replica(0); run replica(1); run replica(2);
        run faults_of(0); run faults_of(1); run faults_of(2)
    }
#ifndef ONLY_LOSSES
    /* The leader must now get each abstention anew. */
    d_step { printf("the faults are over\n"); is_calm = 1; faults = FAULTS; forget_echoes() }
    /* `timeout` is true when nothing else can happen. Then `Follower::end_waiting` ends a repair. */
    do
    :: atomic { timeout && ANY(IS_VISITING) ->
        printf("the repairs time out\n"); give_up(0); give_up(1); give_up(2); check() }
    :: timeout && !ANY(IS_VISITING) -> break
    od;
    ends_settled = (verdict_at || ANY(HAS_EXTERNALIZED)) && ALL(IS_IDLE) &&
        (ALL(IS_EQUAL) || ALL(LACKS_WORKER));
    assert(ends_settled)
#endif
}

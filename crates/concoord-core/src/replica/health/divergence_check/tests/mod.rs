use concoord_protocol::call::{CallId, SessionId};

use super::*;

const NOW: Duration = Duration::from_secs(1);

fn replica(number: u64) -> ReplicaId {
    ReplicaId(number)
}

fn step(sequence: u64) -> StepId {
    StepId::Call(CallId { session: SessionId(1), sequence })
}

/// A replica whose log has one call in each entry.
#[derive(Default)]
struct TestReplica {
    check: DivergenceCheck,
    digest: u64,
    index: u64,
}

impl TestReplica {
    fn run(&mut self, index: u64, answer: u64) {
        let hash = answer.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ index;
        self.check.record(AnswerHash { index, step: step(index), hash });
        self.digest = self.digest.wrapping_add(hash);
        self.index = index;
    }

    fn progress(&self) -> WorkerProgress {
        WorkerProgress { index: self.index, digest: self.digest }
    }
}

fn voters(numbers: &[u64]) -> Vec<ReplicaId> {
    numbers.iter().copied().map(replica).collect()
}

/// Runs a round with the first replica as the leader. Returns the diverged replicas.
fn diverged(copies: &mut [TestReplica], replicas: &[ReplicaId]) -> Vec<u64> {
    let (leader, others) = copies.split_first_mut().unwrap();
    let me = replica(0);
    let ran = leader.progress();
    let asked = leader.check.ask(me, NOW, ran, || replicas.to_vec());
    let mut sent = asked.clone();
    for (number, other) in (1..).zip(others) {
        for Outgoing { to, message: said } in &asked {
            if let DivergenceMessage::Ask { index, verified_index } = said
                && *to == replica(number)
            {
                other.check.handle_question(me, *index, *verified_index);
            }
        }
        if let Some(Outgoing { message: DivergenceMessage::Digest { index, digest }, .. }) =
            other.check.answer(other.progress())
        {
            let from = replica(number);
            sent = leader.check.compare(me, from, index, digest, replicas);
        }
    }
    let differing = sent.iter().filter(|it| matches!(it.message, DivergenceMessage::Differs(_)));
    differing.map(|it| it.to.0).collect()
}

fn test_replicas(answers: &[&[u64]]) -> Vec<TestReplica> {
    let copy = |answers: &&[u64]| {
        let mut copy = TestReplica::default();
        (1..).zip(*answers).for_each(|(index, answer)| copy.run(index, *answer));
        copy
    };
    answers.iter().map(copy).collect()
}

#[test]
fn replica_that_differs_from_the_leader_has_diverged_even_in_a_majority() {
    let all = voters(&[0, 1, 2]);
    assert!(diverged(&mut test_replicas(&[&[5], &[5], &[5]]), &all).is_empty());
    assert_eq!(diverged(&mut test_replicas(&[&[5], &[5], &[6]]), &all), [2]);
    assert_eq!(diverged(&mut test_replicas(&[&[6], &[5], &[5]]), &all), [1, 2]);
    // The third replica reports no digest.
    assert_eq!(diverged(&mut test_replicas(&[&[5], &[6]]), &all), [1]);
}

#[test]
fn workers_are_compared_at_the_same_index() {
    let all = voters(&[0, 1]);
    let mut ahead = test_replicas(&[&[5, 5], &[5, 5, 7, 8]]);
    assert!(diverged(&mut ahead, &all).is_empty());
    assert_eq!(ahead[0].check.verified_index(), 2);

    // A replica that lags reports its digest as soon as its worker reaches the requested index.
    let mut behind = test_replicas(&[&[5, 5], &[5]]);
    assert!(diverged(&mut behind, &all).is_empty());
    assert_eq!(behind[0].check.verified_index(), 0);
    behind[1].run(2, 6);
    let ran = behind[1].progress();
    let Some(Outgoing { message: DivergenceMessage::Digest { index, digest }, .. }) =
        behind[1].check.answer(ran)
    else {
        panic!("it has run what it was asked for");
    };
    let sent = behind[0].check.compare(replica(0), replica(1), index, digest, &all);
    assert_eq!(sent, [Outgoing { to: replica(1), message: DivergenceMessage::Differs(2) }]);
}

#[test]
fn replica_that_began_from_a_later_snapshot_does_not_answer() {
    let mut copy = TestReplica::default();
    copy.check.begin_after(10);
    copy.index = 10;
    copy.check.handle_question(replica(0), 9, 0);
    assert_eq!(copy.check.answer(copy.progress()), None);
    copy.check.handle_question(replica(0), 10, 0);
    assert!(copy.check.answer(copy.progress()).is_some());
}

#[test]
fn first_difference_names_entry_and_call() {
    let mut both = test_replicas(&[&[1, 2, 3, 4, 5], &[1, 2, 9, 4, 9, 6]]);
    assert!(both[1].check.diverge(replica(0), NOW));
    assert!(!both[1].check.diverge(replica(0), NOW), "it is known");
    assert_eq!(both[1].check.report(NOW), None);
    let DivergenceMessage::Answers(listed) = both[0].check.list(both[0].progress()) else {
        panic!("that is what it lists");
    };
    let ran = both[1].progress();
    both[1].check.search(replica(0), &listed, ran);
    let first = Some(Finding { reference: replica(0), first: FirstDifference::Step(3, step(3)) });
    assert_eq!(both[1].check.report(NOW), first);
    assert_eq!(both[1].check.report(NOW), None, "it is reported once");
}

#[test]
fn difference_is_reported_without_a_list_of_the_reference_replica() {
    let mut copy = TestReplica::default();
    copy.check.diverge(replica(1), NOW);
    let finding = Finding { reference: replica(1), first: FirstDifference::Unknown };
    assert_eq!(copy.check.report(NOW + LIST_TIMEOUT), Some(finding));
}

#[test]
fn answer_history_is_bounded() {
    let mut copy = TestReplica::default();
    let most = COMPARED_ANSWERS_MAX as u64;
    (1..=most + 10).for_each(|index| copy.run(index, 0));
    assert_eq!(copy.check.history.latest.len(), COMPARED_ANSWERS_MAX);
    let ran = copy.progress();
    assert_eq!(copy.check.history.digest_at(9, ran), None);
    assert!(copy.check.history.digest_at(10, ran).is_some());
}

#[test]
fn list_that_starts_at_the_greatest_index_shows_no_difference() {
    let copy = TestReplica::default();
    let list = AnswerList { start: u64::MAX, digest: 0, end: 0, answers: Vec::new() };
    let first = copy.check.history.first_difference(&list, copy.progress());
    assert_eq!(first, FirstDifference::Unknown);
}

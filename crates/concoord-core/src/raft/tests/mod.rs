use concoord_protocol::limits::LOG_BYTES_MAX;
use concoord_protocol::view::RemovalReason;

use super::*;

/// Three voters. The tests deliver their messages.
struct Trio(Vec<Consensus>);

impl Trio {
    fn new() -> Self {
        let timing = Timing { election: 50, heartbeat: 5 };
        let voter = |id: u64| {
            let members = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
            let log = MemoryLog::after(GENESIS, GENESIS, members);
            Consensus::with_log(log, ReplicaId(id), timing, id, GENESIS, None)
        };
        let mut this = Self((1..=3).map(voter).collect());
        this.0[0].campaign();
        this.deliver_all();
        assert!(this.0[0].is_established_leader());
        this
    }

    fn output(&mut self, at: usize) -> (Vec<Envelope>, Vec<ConfirmedRead>) {
        let (mut messages, mut reads) = (Vec::new(), Vec::new());
        while let Some(output) = self.0[at].next_output() {
            messages.extend(output.messages);
            reads.extend(output.reads);
        }
        (messages, reads)
    }

    fn deliver(&mut self, messages: Vec<Envelope>) {
        self.deliver_where(messages, false);
    }

    fn deliver_where(&mut self, messages: Vec<Envelope>, is_log_full: bool) {
        for message in messages {
            let to = usize::try_from(message.to().0 - 1).unwrap();
            self.0[to].receive(message, is_log_full);
        }
    }

    fn deliver_all(&mut self) {
        loop {
            let messages: Vec<Envelope> =
                (0..self.0.len()).flat_map(|at| self.output(at).0).collect();
            if messages.is_empty() {
                return;
            }
            self.deliver(messages);
        }
    }
}

/// A leader that was paused may find an old answer to the read request of a follower in its socket.
/// It must not confirm a read of the leader itself.
#[test]
fn answer_to_another_replica_confirms_no_read() {
    let mut trio = Trio::new();
    trio.0[1].read();
    let (question, _) = trio.output(1);
    trio.deliver(question);
    let (heartbeats, _) = trio.output(0);
    trio.deliver(heartbeats);
    let (early, _) = trio.output(1);
    let (late, _) = trio.output(2);
    trio.deliver(early);
    trio.output(0);
    // From here on no replica answers the leader; there may be another one.
    trio.0[0].read();
    trio.output(0);
    trio.deliver(late);
    assert_eq!(trio.output(0).1, []);
}

/// The leader still has a request of a follower that has restarted since. The index of this request
/// lacks an entry that was committed before the follower's next read.
#[test]
fn request_from_before_a_restart_confirms_no_read() {
    for seed in 10..30 {
        let mut trio = Trio::new();
        trio.0[1].read();
        let (question, _) = trio.output(1);
        trio.deliver(question);
        let (_lost_heartbeats, _) = trio.output(0);
        assert!(trio.0[0].propose(vec![1]));
        trio.deliver_all();
        let committed = trio.0[0].commit_index();

        let log = std::mem::take(trio.0[1].node.mut_store());
        trio.0[1] = Consensus::with_log(log, ReplicaId(2), trio.0[0].timing, seed, GENESIS, None);
        // An append names the leader, and confirms no read.
        assert!(trio.0[0].propose(vec![2]));
        trio.deliver_all();
        let number = trio.0[1].read();
        let mut confirmed = Vec::new();
        for at in [1, 0, 1, 2].repeat(20) {
            trio.0[0].tick();
            let (messages, reads) = trio.output(at);
            confirmed.extend(reads.into_iter().filter(|read| read.request == number));
            trio.deliver(messages);
        }
        assert!(matches!(confirmed[..], [read] if read.index >= committed), "{confirmed:?}");
    }
}

/// The last voter may have elected itself, and committed more.
#[test]
fn removed_leader_confirms_no_read() {
    let mut trio = Trio::new();
    for id in [3, 1].map(ReplicaId) {
        trio.0[0].propose_change(&Change::Remove { id, at_ms: 0, reason: RemovalReason::Died });
        trio.deliver_all();
    }
    assert_eq!(trio.0[1].commit_index(), trio.0[0].commit_index());
    for reader in [0, 2] {
        trio.0[reader].read();
        for at in [reader, 0, reader] {
            let (messages, reads) = trio.output(at);
            assert_eq!(reads, [], "at {at}");
            trio.deliver(messages);
        }
    }
}

#[test]
fn removed_leader_commits_no_later_entry() {
    let mut trio = Trio::new();
    let (id, reason) = (ReplicaId(1), RemovalReason::Died);
    trio.0[0].propose_change(&Change::Remove { id, at_ms: 0, reason });
    let removal = trio.0[0].last_index();
    for at in 0..3 {
        let (messages, _) = trio.output(at);
        trio.deliver(messages);
    }
    assert!(trio.0[0].propose(vec![1]));
    trio.deliver_all();
    assert_eq!(trio.0[0].commit_index(), removal);
}

/// Neither the request nor the answer adds to the log, although both contain an entry.
#[test]
fn read_index_works_while_no_replica_accepts_entries() {
    let mut trio = Trio::new();
    trio.0[1].read();
    for from in [1, 0, 1, 0] {
        let (messages, _) = trio.output(from);
        trio.deliver_where(messages, true);
    }
    assert_eq!(trio.output(1).1.len(), 1);
}

/// The library panics on these messages.
#[test]
fn invalid_message_is_dropped() {
    let mut read = Message::default();
    read.set_msg_type(MessageType::MsgReadIndex);
    let mut heartbeat = Message::default();
    heartbeat.set_msg_type(MessageType::MsgHeartbeat);
    heartbeat.commit = 1_000_000;
    let mut append = Message::default();
    append.set_msg_type(MessageType::MsgAppend);
    append.index = GENESIS;
    append.log_term = GENESIS;
    append.set_entries(vec![Entry { term: 9, index: 1 << 40, ..Entry::default() }].into());
    let mut rewrite = append.clone();
    rewrite.set_entries(vec![Entry { term: 9, index: GENESIS + 1, ..Entry::default() }].into());
    let mut answer = Message::default();
    answer.set_msg_type(MessageType::MsgAppendResponse);
    answer.index = 1_000_000;
    for message in [read, heartbeat, append, rewrite, answer] {
        for at in 0..2 {
            for term in [0, 2, 100] {
                let mut trio = Trio::new();
                let mut message = message.clone();
                (message.from, message.to, message.term) = (3, at as u64 + 1, term);
                if matches!(message.get_msg_type(), MessageType::MsgReadIndex) {
                    message.term = 0;
                }
                trio.0[at].receive(Envelope::pack(message), false);
                trio.deliver_all();
            }
        }
    }
}

/// The receivers are a leader, a follower, a candidate, and a replica without a log.
#[test]
fn random_messages_cause_no_panic() {
    let run = |seed| {
        let mut random = Random(seed);
        let mut trio = Trio::new();
        trio.0.push(Consensus::join(ReplicaId(4), trio.0[0].timing, 4, false));
        trio.0[2].campaign();
        let to = random.below(4);
        for _ in 0..50 {
            let receiver = &mut trio.0[to];
            receiver.receive(Envelope::pack(random_message(receiver, &mut random)), false);
            match random.below(8) {
                0 => receiver.tick(),
                1 => receiver.campaign(),
                2 if receiver.is_leader() => _ = receiver.propose(vec![1]),
                3 | 4 => drop(trio.output(to)),
                _ => {}
            }
        }
    };
    let failed = (0..10_000).filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
    assert_eq!(failed.collect::<Vec<u64>>(), [0; 0], "these seeds panic");
}

/// Returns a message whose numbers are extreme, or near those that the receiver expects.
fn random_message(to: &Consensus, random: &mut Random) -> Message {
    let mut message = Message::default();
    message.set_msg_type(envelope::KINDS[random.below(envelope::KINDS.len())]);
    (message.from, message.to) = (random.next() % 5, to.id().0);
    message.reject = random.below(2) == 0;
    let entries = random.next() % 3;
    let mut near = |number: u64| match random.below(12) {
        0 => 0,
        1 => u64::MAX,
        2 | 3 => number.saturating_sub(1),
        4 | 5 => number.saturating_add(1),
        _ => number,
    };
    let (term, index) = (to.term(), to.last_index());
    (message.term, message.index) = (near(term), near(index));
    message.log_term = near(to.node.raft.raft_log.last_term());
    (message.commit, message.commit_term) = (near(index), near(term));
    (message.reject_hint, message.request_snapshot) = (near(index), near(0));
    for at in 1..=entries {
        let id = ReplicaId(near(2));
        let mut entry = match near(1) {
            0 => change_entry(&Change::Promote(id)),
            2 => change_entry(&Change::Remove { id, at_ms: 0, reason: RemovalReason::Died }),
            _ => Entry::default(),
        };
        (entry.term, entry.index) = (near(term), near(message.index.wrapping_add(at)));
        message.entries.push(entry);
    }
    if message.get_msg_type() == MessageType::MsgSnapshot {
        let snapshot = message.mut_snapshot().mut_metadata();
        (snapshot.term, snapshot.index) = (near(term), near(index));
        snapshot.mut_conf_state().voters = (0..entries).map(|_| near(to.id().0)).collect();
        snapshot.mut_conf_state().learners = vec![near(5)];
    }
    message
}

/// The leader is dead. The fourth replica has applied its own removal. The others don't know of the
/// removal and would vote for it.
#[test]
fn removed_replica_does_not_campaign() {
    let timing = Timing { election: 50, heartbeat: 5 };
    let node = |id: u64, voters: &[u64]| {
        let members = ConfState { voters: voters.to_vec(), ..ConfState::default() };
        let log = MemoryLog::after(GENESIS, GENESIS, members);
        Consensus::with_log(log, ReplicaId(id), timing, id, GENESIS, None)
    };
    let mut all = [node(2, &[1, 2, 3, 4]), node(3, &[1, 2, 3, 4]), node(4, &[1, 2, 3])];
    all[2].leader_lost(&View::default());
    for _ in 0..20 {
        let mut messages = Vec::new();
        for node in &mut all {
            while let Some(output) = node.next_output() {
                messages.extend(output.messages);
            }
        }
        for message in messages {
            if let Some(to) = all.iter_mut().find(|node| node.id() == message.to()) {
                to.receive(message, false);
            }
        }
    }
    assert!(!all[2].is_leader());
}

/// The replica may take a snapshot at each entry that it applies.
#[test]
fn committed_entry_stays_in_the_log_until_it_is_applied() {
    let mut trio = Trio::new();
    let entries = 2 * LOG_BYTES_MAX / ENTRY_FULL_BYTES;
    for _ in 0..entries {
        assert!(trio.0[0].propose(vec![0; ENTRY_FULL_BYTES]));
    }
    let (appends, _) = trio.output(0);
    trio.deliver(appends);
    for from in [1, 2] {
        let (answers, _) = trio.output(from);
        trio.deliver(answers);
    }
    let mut committed = 0;
    while let Some(output) = trio.0[0].next_output() {
        for entry in output.committed {
            let Committed::Entry { index, term, .. } = entry else { panic!("no entry") };
            assert_eq!(trio.0[0].term_at(index), term);
            committed += 1;
        }
    }
    assert_eq!(committed, entries);
    assert!(trio.0[0].start() > GENESIS + 1, "applied entries are deleted later");
}

/// Runs a heartbeat of the leader, and delivers all messages, or all but those to the third voter.
fn exchange(trio: &mut Trio, reaches_third: bool) {
    (0..5).for_each(|_| trio.0[0].tick());
    loop {
        let mut messages: Vec<Envelope> = (0..3).flat_map(|at| trio.output(at).0).collect();
        messages.retain(|message| reaches_third || message.to() != ReplicaId(3));
        if messages.is_empty() {
            return;
        }
        trio.deliver(messages);
    }
}

#[test]
fn peer_gets_the_entries_on_disk_that_belong_to_the_log_and_lost_ones_again() {
    let mut trio = Trio::new();
    trio.0[0].keep_on_disk_after(Some(GENESIS));
    let first = trio.0[0].last_index() + 1;
    for number in 0..3 {
        assert!(trio.0[0].propose(vec![number]));
    }
    exchange(&mut trio, false);
    while trio.0[0].has_log_after(first + 2) {
        assert!(trio.0[0].propose(vec![0; 1 << 20]));
        exchange(&mut trio, false);
    }
    trio.0[0].unreachable(ReplicaId(3));
    exchange(&mut trio, true);

    assert_eq!(trio.0[0].take_disk_read(), Some(first));
    assert_eq!(trio.0[0].take_disk_read(), None, "one read at a time");
    trio.0[0].handle_disk_read(Ok(vec![])).unwrap_err();
    assert_eq!(trio.0[0].take_disk_read(), None, "a pause follows a failure");
    for _ in 0..10 {
        assert!(trio.0[0].propose(vec![]));
    }
    let (appends, _) = trio.output(0);
    assert!(appends.iter().filter(|append| append.to() == ReplicaId(3)).count() <= 1);
    trio.deliver(appends);
    (0..11).for_each(|_| exchange(&mut trio, true));
    assert_eq!(trio.0[0].take_disk_read(), Some(first));

    let term = trio.0[0].term();
    let entry = |index, term, data: u8| Record {
        kind: RecordKind::Entry,
        index,
        term,
        payload: vec![data].into(),
    };
    let segment = vec![
        Record { kind: RecordKind::HardState, ..entry(first, term, 8) },
        entry(first, term - 1, 9),
        entry(first + 1, term - 1, 9),
        entry(first, term, 0),
        entry(first + 1, term, 1),
    ];
    trio.0[0].handle_disk_read(Ok(segment)).unwrap();
    exchange(&mut trio, false);
    (0..2).for_each(|_| exchange(&mut trio, true));
    assert_eq!(trio.0[2].entry(first), Some(&[0][..]));
    assert_eq!(trio.0[2].entry(first + 1), Some(&[1][..]));

    assert_eq!(trio.0[0].take_disk_read(), Some(first + 2));
    assert!(trio.0[0].node.store().disk.entries_from(first).is_empty(), "the peer has them");
    trio.0[0].handle_disk_read(Ok(vec![entry(first + 2, term, 2)])).unwrap();
    exchange(&mut trio, true);
    assert_eq!(trio.0[2].entry(first + 2), Some(&[2][..]));
}

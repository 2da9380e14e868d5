//! The limits of the replication protocol, with their units and reasons. All other limits are at
//! the top of the file that enforces them.
//!
//! The size of a message is checked before memory is allocated for it.

use std::time::Duration;

/// Maximum bytes of one frame between clients, replicas and workers. Any call, reply, log entry and
/// chunk of a snapshot fits. For frames that a client sends, [`CLIENT_FRAME_BYTES_MAX`] applies.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// Maximum bytes of one frame of a client: the largest arguments and 1 MiB more, so that a call
/// whose arguments are slightly too large gets an error as its reply. Beyond it the connection is
/// closed.
pub const CLIENT_FRAME_BYTES_MAX: usize = ARGUMENT_BYTES_MAX + (1 << 20);

/// Frames up to this many bytes don't reserve buffer space, since a single read may return them.
pub const SMALL_FRAME_BYTES: usize = 64 << 10;

/// Maximum time without progress on a partly received frame, including the time that it waits for
/// buffer space. Beyond it the connection is closed. Together with [`KEEP_ALIVE`] it is shorter
/// than [`SESSION_TIMEOUT`], so no session expires because a frame of its client waits for buffer
/// space.
pub const FRAME_TIMEOUT: Duration = Duration::from_secs(6);

/// Minimum average rate of a partly received frame, in bytes per second, once [`FRAME_TIMEOUT`] has
/// passed. At this rate the largest call takes about a minute. A slower client would occupy buffer
/// space for too long.
pub const FRAME_BYTES_PER_SECOND_MIN: u64 = 80 << 10;

/// Buffer space for partly received frames at one replica, of all clients with the same name,
/// without frames of up to [`SMALL_FRAME_BYTES`]. If it is full, a further frame waits until others
/// are complete.
pub const CLIENT_BEGUN_BYTES_MAX: usize = 64 << 20;

/// Buffer space for partly received frames of all peers of a replica. It is separate, so that
/// clients can't delay replicas.
pub const PEERS_BEGUN_BYTES_MAX: usize = 128 << 20;

/// Maximum bytes of the first frame of a connection, which identifies the sender.
pub const HELLO_BYTES_MAX: usize = 64 << 10;

/// Maximum bytes of the encoded arguments of one call. The default limit of etcd for a request is
/// 1.5 MiB.
pub const ARGUMENT_BYTES_MAX: usize = 4 << 20;

/// Maximum bytes of the encoded result of one call. A call with a larger result raises an error.
pub const RESULT_BYTES_MAX: usize = 4 << 20;

/// Maximum number of calls in one transaction. All other calls wait while it runs. The limits for
/// arguments and results apply to its calls together.
pub const TRANSACTION_CALLS_MAX: usize = 1000;

/// Maximum number of parked calls whose replies one further call may acknowledge.
pub const RECEIVED_MAX: usize = 1024;

/// Maximum bytes of the name of an object, and of the name of its class.
pub const NAME_BYTES_MAX: usize = 1024;

/// Maximum bytes of a host name or program name that a client reports. Each session stores both.
pub const ORIGIN_TEXT_BYTES_MAX: usize = 64;

/// Maximum number of built-in and embedded objects of a cluster. A lock that is held takes about 300 bytes on
/// each replica; a free lock is not stored.
pub const OBJECTS_MAX: usize = 1_000_000;

/// Maximum number of parked calls of one session. Calls whose replies the client has not
/// acknowledged count as well.
pub const SESSION_PARKED_MAX: usize = 100_000;

/// Maximum number of watches of one session, on all objects together. When a watcher takes changes,
/// the replica checks all watches of the object.
pub const SESSION_WATCHES_MAX: usize = 1_000;

/// Maximum number of changes that an object stores for watchers that have not taken them. Beyond it
/// the oldest are deleted, and the slowest watchers get an error.
pub const WATCH_CHANGES_MAX: usize = 16_384;

/// Maximum bytes of such changes.
pub const WATCH_BYTES_MAX: usize = 4 << 20;

/// Maximum number of open polls for events at one replica, of all clients with the same name. All
/// operators count as one. A poll takes about 500 bytes, besides its names and its key.
pub const CLIENT_READERS_MAX: usize = 50_000;

/// Maximum bytes of the values in one answer to a poll, unless it has a single event.
pub const EVENT_PAGE_BYTES: usize = 256 << 10;

/// Maximum bytes of a fingerprint: the names and versions of the files and packages that must match
/// on all replicas. It is part of each hello. A worker combines the files and packages beyond this
/// limit into one digest.
pub const FINGERPRINT_BYTES_MAX: usize = 24 << 10;

/// Maximum bytes of the source files of all hosted classes. They are part of each snapshot.
pub const SOURCE_BYTES_MAX: usize = 1 << 20;

/// Maximum bytes of the calls that wait for an upgrade. Beyond it the upgrade is aborted, so that
/// the calls can run.
pub const DEFERRED_BYTES_MAX: usize = UNFINISHED_BYTES_MAX;

/// Maximum bytes of the name of a method.
pub const METHOD_BYTES_MAX: usize = 256;

/// Maximum nesting depth of values. It suffices for data, and recursion fits the stack of any
/// thread.
pub const VALUE_DEPTH_MAX: usize = 96;

/// Maximum nesting depth of a value that an object stores. It is lower than [`VALUE_DEPTH_MAX`],
/// since a result may contain the value within others, such as a list of pairs.
pub const STORED_DEPTH_MAX: usize = VALUE_DEPTH_MAX - 8;

/// Maximum bytes of a value that an object stores. It is lower than [`RESULT_BYTES_MAX`], since the
/// rest of the result must fit as well.
pub const STORED_BYTES_MAX: usize = RESULT_BYTES_MAX - (4 << 10);

/// Bytes of calls after which a log entry is full. Further calls go into further entries, so that
/// heartbeats never wait long behind one entry.
pub const ENTRY_FULL_BYTES: usize = 256 << 10;

/// Maximum number of sessions of a cluster. 100 000 idle sessions take about 20 MiB on each
/// replica.
pub const SESSIONS_MAX: usize = 100_000;

/// Maximum number of sessions of all clients with the same name in their tokens.
pub const CLIENT_SESSIONS_MAX: usize = SESSIONS_MAX / 4;

/// Maximum bytes of the arguments of open calls at one replica, of all clients with the same name.
/// A connection that exceeds it is closed, and its client repeats the calls.
pub const CLIENT_CALL_BYTES_MAX: usize = 4 * CONNECTION_BYTES_MAX;

/// Maximum bytes of unacknowledged replies of all clients with the same name. Beyond it, their
/// session with the most bytes expires.
pub const CLIENT_REPLY_BYTES_MAX: usize = SESSION_REPLY_BYTES_MAX;

/// How long the cluster remembers an idempotency key, from the first call that had it. Clients may
/// retry for ten minutes. The rest is for a retry that is delayed on its way into the log.
pub const IDEMPOTENCY_KEY_LIFETIME: Duration = Duration::from_secs(720);

/// Maximum number of idempotency keys of all clients with the same name. The limit allows a
/// sustained rate of 400 calls with keys per second.
pub const CLIENT_IDEMPOTENCY_KEYS_MAX: usize = 300_000;

/// Maximum bytes of stored outcomes for the idempotency keys of one client name. Beyond this limit,
/// the cluster stores only small outcomes.
pub const CLIENT_KEYED_BYTES_MAX: usize = 64 << 20;

/// Maximum number of open calls of one session. Further calls wait in the client. So a client that
/// does not read its replies can't fill the memory of a replica.
pub const SESSION_CALLS_MAX: u64 = 256;

/// From version 3 on, up to this many later calls of a session may finish while an earlier call is
/// still running. The replicas keep their replies until the slow call has ended.
pub const SESSION_WINDOW: u64 = 250_000;

/// Bytes of the calls that wait at one replica for its worker, of the clients with one name. Further ones
/// wait in their clients.
pub const CLIENT_WAITING_BYTES_MAX: usize = 64 << 20;

/// Bytes of the calls that wait at one replica for its worker, of all clients together. Beyond this limit,
/// each name may still have one call there.
pub const WAITING_BYTES_MAX: usize = 128 << 20;

/// A client sends the deadline of an unanswered call to the replica no earlier than this long
/// before the deadline.
pub const DEADLINE_NOTICE: Duration = Duration::from_secs(5);

/// Maximum number of open calls of one connection, in all its sessions. Beyond it the connection is
/// closed. A client that keeps to [`SESSION_CALLS_MAX`] never reaches it.
pub const CONNECTION_CALLS_MAX: usize = 1024;

/// Maximum bytes of the arguments of all open calls of one connection. Beyond it the connection is
/// closed.
pub const CONNECTION_BYTES_MAX: usize = 64 << 20;

/// Bytes of the arguments of concurrent reads in the worker, from which on further reads wait.
pub const HOSTED_READS_BYTES_MAX: usize = 64 << 20;

/// Maximum number of hashes of results that a replica stores to compare them with the hashes of
/// other replicas; they take 2 MiB. It deletes them once all replicas have confirmed them, or else
/// the oldest first. Results of a replica that lags further are not compared.
pub const COMPARED_ANSWERS_MAX: usize = 32 << 10;

/// Bytes of applied calls that the worker has not finished, from which on a replica pauses. A
/// follower then accepts no log entries, and a leader no calls, until the worker has finished some.
/// Clients usually have fewer bytes of open calls, so only a replica whose worker is slower than
/// others, or can't start, gets there.
pub const UNFINISHED_BYTES_MAX: usize = 64 << 20;

/// Maximum number of sessions that one connection may open. Beyond it the connection is closed. A
/// client opens one session on each connection.
pub const CONNECTION_SESSIONS_MAX: usize = 16;

/// Maximum bytes of unacknowledged replies of one session: 1.25 GiB. This is room for 320 replies
/// of the largest size: the replies to 256 open calls and to 64 parked ones. Beyond it, or beyond
/// twice [`SESSION_PARKED_MAX`] calls, the session expires. Only a client that does not read its
/// replies reaches it.
pub const SESSION_REPLY_BYTES_MAX: usize =
    (SESSION_CALLS_MAX + SESSION_CALLS_MAX / 4) as usize * RESULT_BYTES_MAX;

/// Minimum bytes of stored replies of a session for which an entry is proposed when its client is
/// idle and acknowledges them. An active client acknowledges replies with each of its calls.
pub const SESSION_IDLE_REPLY_BYTES: usize = 64 << 10;

/// Silence of a client after which the leader expires its session.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval of the keep-alives of a client. It is less than a third of [`SESSION_TIMEOUT`], so two
/// in a row may be lost.
pub const KEEP_ALIVE: Duration = Duration::from_secs(3);

/// Silence of a member after which it is removed, if the others still have a quorum.
pub const DEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the followers compare their hosted objects with the leader's, by default. A comparison
/// needs a checkpoint, and so replaces the regular checkpoint that would be due after a minute.
pub const COMPARE_INTERVAL: Duration = Duration::from_secs(50);

/// Maximum number of connections of a replica, clients and peers together.
pub const CONNECTIONS_MAX: usize = 16_384;

/// Maximum time in which a new connection must identify itself.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Window of unread replies of one connection. Once this many bytes were sent, further replies wait
/// until the connection has taken all of them. It is small, so that the answer to a keep-alive is
/// not delayed for long.
pub const UNREAD_REPLY_BYTES: usize = 128 << 10;

/// Maximum concurrent reads of one connection in the worker. Their results stay in memory if the
/// client does not read them.
pub const CONNECTION_HOSTED_READS_MAX: usize = 64;

/// Maximum time without progress on a connection with [`UNREAD_REPLY_BYTES`] of unread replies.
/// Beyond it the connection is closed. A connection with fewer unread bytes has no such limit.
pub const UNREAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum bytes of other answers (status, keep-alives) that wait for a client that sends requests
/// and does not read. Beyond it the connection is closed.
pub const UNREAD_BYTES_MAX: usize = 32 << 20;

/// Maximum bytes that wait for a peer that does not read. Beyond it the replica reconnects to the
/// peer. All entries that a leader proposes ahead of the commit index fit.
pub const PEER_UNREAD_BYTES_MAX: usize = 128 << 20;

/// Bytes of forwarded calls that a replica has not applied yet, from which on further calls wait at
/// the replica. This is enough for any network, and small enough that the replica's own messages to
/// the leader never wait long behind them.
pub const FORWARDED_BYTES_MAX: usize = 8 << 20;

/// Bytes of calls from one other replica that wait at the leader for space in the log, from which
/// on further ones are dropped. The other replica forwards them again. This is twice
/// [`FORWARDED_BYTES_MAX`], so the leader drops only repeated calls.
pub const FORWARDED_WAITING_BYTES_MAX: usize = 2 * FORWARDED_BYTES_MAX;

/// Maximum number of members of a cluster, including learners.
pub const MEMBERS_MAX: usize = 31;

/// Maximum number of removed members in a view, which stores the latest. Replicas still greet their
/// addresses, unless a current member uses them.
pub const REMOVED_MAX: usize = 16;

/// Maximum number of concurrent admin requests of a replica. Further ones are refused.
pub const ADMIN_REQUESTS_MAX: usize = 16;

/// Bytes of log in memory, from which on a replica deletes applied entries that no peer needs.
pub const LOG_BYTES_MAX: usize = 8 << 20;

/// Maximum bytes of log that a leader keeps for peers that lag. Beyond it they get a snapshot.
/// While a peer receives the snapshot, the entries after it are kept up to this size as well, or up
/// to a quarter of the snapshot if that is more. So the transfer must finish before the log has
/// grown by this amount.
pub const LOG_HELD_BYTES_MAX: usize = 64 << 20;

/// Calls after which the leader proposes a checkpoint. A new worker runs them again in a second.
pub const CHECKPOINT_CALLS: usize = 64 << 10;

/// Bytes of entries after which it does so. Each replica keeps them in memory until then.
pub const CHECKPOINT_ENTRY_BYTES: usize = 16 << 20;

/// Bytes of changed records that wait for the store, from which on a replica takes no more calls.
pub const UNSTORED_BYTES_MAX: usize = 64 << 20;

/// Maximum bytes of log in memory after the last checkpoint. All uncommitted entries fit, and all
/// entries up to the next checkpoint. Beyond this size, a replica that lags gets the log from the
/// leader's disk, or waits for the next checkpoint.
pub const CHECKPOINT_LOG_BYTES_MAX: usize = 128 << 20;

/// Bytes that wait to be persisted, from which on a replica accepts no more log entries. This is
/// more than a leader may propose ahead of the commit index, so it is reached only if the disk has
/// stopped.
pub const UNPERSISTED_BYTES_MAX: usize = 128 << 20;

/// Bytes of log after which a durable replica saves a new snapshot. To replay that much after a
/// restart takes one or two seconds.
pub const SNAPSHOT_LOG_BYTES: usize = 64 << 20;

/// Bytes of a snapshot in one frame. They are few, so that heartbeats never wait long behind one.
pub const CHUNK_BYTES: usize = 256 << 10;

/// Bytes of a segment of the log on disk. A segment is larger if one batch needs more. Small
/// segments are quickly filled with zeros and deleted early; large ones are needed less often.
pub const SEGMENT_BYTES: u64 = 16 << 20;

/// The least size of a segment in a folder of `concoord.open`. Under load, its segments grow to
/// [`SEGMENT_BYTES`].
pub const SMALL_SEGMENT_BYTES: u64 = 256 << 10;

/// Maximum bytes of a segment that is read into memory. No batch makes a segment larger.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// Maximum bytes of the metadata in a snapshot file.
pub const SNAPSHOT_METADATA_BYTES_MAX: usize = 64 << 10;

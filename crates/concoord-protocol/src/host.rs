//! Describes the faults of a replica's host, such as a slow disk or a wrong clock. A replica finds
//! them by comparing itself with the other members.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::address::Address;

/// The advice that a replica appends to its message when it has no quorum. The replica can't know
/// whether the other members still serve without it, so `concoord status` replaces the message if
/// they do.
pub const FORCE_SOLO_ADVICE: &str = ". If they have lost their data, run `concoord force-solo`";

/// What a replica says while it knows no leader. `concoord status` replaces this text if the other
/// members have one.
pub const ELECTING: &str = "no leader at the moment, the replicas are electing one";

/// A replica remembers the outages of its links for this time.
pub const OUTAGE_MEMORY: Duration = Duration::from_mins(5);

/// A replica remembers the repairs of its lagging worker for this time.
pub const REPAIR_MEMORY: Duration = Duration::from_mins(15);

/// A replica's report about the health of its host, for `concoord status` and `concoord clock`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    /// The faults that the replica currently has.
    pub faults: Vec<HostFault>,
    /// The *agreed time*: the present time by the clocks of a majority, in milliseconds since 1970.
    /// `None` if the replica has not heard from a majority.
    pub agreed_ms: Option<u64>,
    /// How far the replica's own clock is ahead of `agreed_ms`. Negative if the clock is behind.
    pub clock_ahead_ms: i64,
    /// The time in the last log entry that the replica has applied, in milliseconds since 1970.
    pub entry_ms: u64,
    /// How far the replica's worker lags behind the fastest worker among the voters.
    pub worker_behind: Duration,
}

/// A way in which a running replica works worse than the other members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostFault {
    /// The worker lags by this time: another voter's worker has finished, this long ago, the calls
    /// that this worker has yet to run.
    WorkerBehind(Duration),
    /// The worker needs this many times as long for the same calls as the worker of another member.
    SlowWorker(u32),
    /// The worker failed at a call that other replicas had run, so the replica was repaired. The
    /// value is the time since that repair.
    FailedWorker(Duration),
    /// A write to the disk takes this long, while another voter writes much faster.
    SlowDisk(Duration),
    /// The disk is too full for calls that change hosted objects, while another voter has space.
    FullDisk,
    /// The log lags by this time: the entries that this replica needs next were committed this long
    /// ago.
    LogBehind(Duration),
    /// Log entries and calls from the member with this address arrive with this delay.
    SlowLink(Address, Duration),
    /// No data arrives from the member with this address, although that member is running.
    BrokenLink(Address),
    /// The replica's clock is this many milliseconds ahead of the clocks of a majority. The value
    /// is negative if the clock is behind.
    WrongClock(i64),
    /// The time in the last log entry is ahead of the members' clocks by this duration. Only the
    /// leader reports this fault.
    TimeAhead(Duration),
    /// The replica's clock is behind the clock of the voter with this address, by this duration. No
    /// majority of the voters shows which of the two clocks is right.
    ClocksApart(Address, Duration),
    /// The worker lags by this time, and has not been level with the others since its start, a
    /// repair, or an outage. This and the following faults need version 5.
    CatchingUp(Duration),
    /// The link with the member at this address is bad. The cause may be at either end.
    Link(Address, LinkFault),
    /// The worker has lagged so far that the replica took the leader's state. The value is how often
    /// that happened within [`REPAIR_MEMORY`].
    RepeatedRepairs(u32),
}

/// A fault of a link between two members, which both ends may report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LinkFault {
    /// A round trip takes this long.
    Delayed(Duration),
    /// The link fails again and again.
    Flapping {
        /// The number of outages within [`OUTAGE_MEMORY`].
        outages: u32,
        /// The time since the end of the last outage.
        since_last: Duration,
    },
}

impl LinkFault {
    /// Returns the name of this kind of fault in JSON output and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Delayed(_) => "slow_link",
            Self::Flapping { .. } => "flapping_link",
        }
    }

    /// Describes the fault for one end of the link. `others` names the other end.
    #[must_use]
    pub fn describe(self, others: impl fmt::Display) -> String {
        match self {
            Self::Delayed(time) => {
                format!("its link with {others} is slow: a round trip takes {}", Rounded(time))
            }
            Self::Flapping { outages, since_last } => format!(
                "its link with {others} has failed {outages} times in {}, last {} ago",
                Rounded(OUTAGE_MEMORY),
                Rounded(since_last)
            ),
        }
    }
}

impl HostFault {
    /// All names that [`HostFault::name`] can return.
    pub const NAMES: [&str; 11] = [
        "slow_worker",
        "failed_worker",
        "slow_disk",
        "full_disk",
        "log_behind",
        "slow_link",
        "broken_link",
        "wrong_clock",
        "time_ahead",
        "flapping_link",
        "repeated_repairs",
    ];

    /// Returns the name of this kind of fault in JSON output and metrics. Related faults share a
    /// name.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::WorkerBehind(_) | Self::SlowWorker(_) | Self::CatchingUp(_) => "slow_worker",
            Self::FailedWorker(_) => "failed_worker",
            Self::SlowDisk(_) => "slow_disk",
            Self::FullDisk => "full_disk",
            Self::LogBehind(_) => "log_behind",
            Self::SlowLink(..) => "slow_link",
            Self::BrokenLink(_) => "broken_link",
            Self::WrongClock(_) | Self::ClocksApart(..) => "wrong_clock",
            Self::TimeAhead(_) => "time_ahead",
            Self::Link(_, fault) => fault.name(),
            Self::RepeatedRepairs(_) => "repeated_repairs",
        }
    }
}

impl fmt::Display for HostFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WorkerBehind(time) => {
                write!(f, "its worker is slower than the others, and is {} behind", Rounded(*time))
            }
            Self::CatchingUp(time) => write!(
                f,
                "its worker is catching up after a start, a repair or an outage, and is {} behind",
                Rounded(*time)
            ),
            Self::RepeatedRepairs(count) => write!(
                f,
                "its worker can't keep up, so it has copied the leader's state {count} times in {}. \
                 Check the load and the CPU quota of that host",
                Rounded(REPAIR_MEMORY)
            ),
            Self::Link(other, fault) => f.write_str(&fault.describe(other)),
            Self::SlowWorker(factor) => {
                write!(f, "its worker is slower than the others, by a factor of {factor}")
            }
            Self::FailedWorker(age) => {
                write!(
                    f,
                    "its worker failed where the others did not, and was repaired {} ago",
                    Rounded(*age)
                )
            }
            Self::SlowDisk(time) => {
                write!(f, "its disk is slower than the others: a write takes {}", Rounded(*time))
            }
            Self::FullDisk => f.write_str("its disk is full, unlike another"),
            Self::LogBehind(time) => write!(f, "its log is {} behind", Rounded(*time)),
            Self::SlowLink(from, time) => {
                write!(f, "its link from {from} is slow: data arrives {} late", Rounded(*time))
            }
            Self::BrokenLink(from) => {
                write!(f, "its link from {from} is cut, or drops large packets")
            }
            Self::WrongClock(ahead_ms) => {
                let time = Rounded(Duration::from_millis(ahead_ms.unsigned_abs()));
                let direction = if *ahead_ms > 0 { "ahead of" } else { "behind" };
                write!(f, "its clock is {time} {direction} the others, and is not used")
            }
            Self::TimeAhead(time) => write!(
                f,
                "the cluster's time is {} ahead of the clocks, and stands still: see `concoord clock`",
                Rounded(*time)
            ),
            Self::ClocksApart(other, time) => write!(
                f,
                "its clock is {} behind that of {other}, and no third voter says which is right",
                Rounded(*time)
            ),
        }
    }
}

/// Displays a duration rounded to one suitable unit, such as `2.5 s` or `3 h`.
pub struct Rounded(pub Duration);

impl fmt::Display for Rounded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs_f64();
        match self.0.as_secs() {
            0..10 => write!(f, "{seconds:.1} s"),
            10..120 => write!(f, "{seconds:.0} s"),
            120..7200 => write!(f, "{:.0} min", seconds / 60.0),
            7200..172_800 => write!(f, "{:.0} h", seconds / 3600.0),
            _ => write!(f, "{:.0} days", seconds / 86_400.0),
        }
    }
}

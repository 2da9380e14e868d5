//! What is wrong with the host of a replica, in comparison with the other members.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::address::Address;

/// What a replica without a quorum advises. It can't know whether the others serve without it.
pub const FORCE_SOLO_ADVICE: &str = ". If they have lost their data, run `concoord force-solo`";

/// What a replica knows about its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    /// Its faults.
    pub faults: Vec<HostFault>,
    /// The time by the clocks of a majority, milliseconds since 1970; `None` if it has not heard them.
    pub agreed_ms: Option<u64>,
    /// How far its own clock is ahead of that.
    pub clock_ahead_ms: i64,
    /// The time of its last entry.
    pub entry_ms: u64,
    /// How far its worker is behind the fastest one of a voter.
    pub worker_behind: Duration,
}

/// A fault of a host that is alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostFault {
    /// Another voter's worker had run the next calls so long ago.
    WorkerBehind(Duration),
    /// The worker takes so many times as long as another one for the same calls.
    SlowWorker(u32),
    /// So long ago, the replica was repaired since its worker failed at a call that had run elsewhere.
    FailedWorker(Duration),
    /// A write takes so long, and much less at another voter.
    SlowDisk(Duration),
    /// The disk has no space for hosted writes, unlike that of another voter.
    FullDisk,
    /// The next entries were committed so long ago.
    LogBehind(Duration),
    /// Entries and calls from that member arrive so late.
    SlowLink(Address, Duration),
    /// Nothing arrives from that member, although it runs.
    BrokenLink(Address),
    /// The clock is ahead of the majority by so many milliseconds, or behind it.
    WrongClock(i64),
    /// The last entry is so far ahead of the clocks. Only the leader reports this.
    TimeAhead(Duration),
    /// Its time is so far behind that of another voter, and there is no majority for one of the two.
    ClocksApart(Address, Duration),
}

impl HostFault {
    /// All results of [`HostFault::name`].
    pub const NAMES: [&str; 9] = [
        "slow_worker",
        "failed_worker",
        "slow_disk",
        "full_disk",
        "log_behind",
        "slow_link",
        "broken_link",
        "wrong_clock",
        "time_ahead",
    ];

    /// Returns the name of the cause, for JSON and metrics.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::WorkerBehind(_) | Self::SlowWorker(_) => "slow_worker",
            Self::FailedWorker(_) => "failed_worker",
            Self::SlowDisk(_) => "slow_disk",
            Self::FullDisk => "full_disk",
            Self::LogBehind(_) => "log_behind",
            Self::SlowLink(..) => "slow_link",
            Self::BrokenLink(_) => "broken_link",
            Self::WrongClock(_) | Self::ClocksApart(..) => "wrong_clock",
            Self::TimeAhead(_) => "time_ahead",
        }
    }
}

impl fmt::Display for HostFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WorkerBehind(time) => write!(
                f,
                "its worker is slower than the others or has just started, and is {} behind",
                Rounded(*time)
            ),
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

/// Displays a time with one unit.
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

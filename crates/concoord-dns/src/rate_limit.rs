//! Response rate limiting, with one token bucket per network. The sender's address of a datagram
//! may be forged, and its owner must not be flooded with answers.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;

/// Number of answers per second to one network. This is enough, because resolvers ask once per TTL.
const PER_SECOND: u32 = 200;

/// Number of answers to one network at once: the size of a bucket.
const BURST: u32 = 400;

/// Number of buckets. They take 64 KiB. If there are more networks, some share a bucket.
const BUCKETS: usize = 8192;

/// What to do with a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Answer,
    /// Tell the resolver to ask by TCP, where addresses can't be forged.
    Truncate,
    Drop,
}

/// Decides which queries by UDP get an answer.
pub(super) struct RateLimiter {
    buckets: Box<[Bucket]>,
    /// Its random key keeps attackers from choosing networks that share a bucket.
    hasher: RandomState,
    /// Whether the next query beyond the limit is dropped.
    drop_next: bool,
}

#[derive(Clone, Copy)]
struct Bucket {
    /// Milliseconds since the server started, modulo 2³².
    updated_ms: u32,
    /// Thousandths of an answer.
    millitokens: u32,
}

impl RateLimiter {
    pub(super) fn new() -> Self {
        let full = Bucket { updated_ms: 0, millitokens: BURST * 1000 };
        Self { buckets: vec![full; BUCKETS].into(), hasher: RandomState::new(), drop_next: false }
    }

    /// Takes a token from the bucket of that address, `now_ms` after the server started.
    pub(super) fn check(&mut self, ip: IpAddr, now_ms: u64) -> Action {
        let ip = ip.to_canonical();
        // Other hosts can't forge a loopback address: the kernel drops such packets.
        if ip.is_loopback() {
            return Action::Answer;
        }
        let hash = self.hasher.hash_one(network(ip));
        #[expect(clippy::cast_possible_truncation, reason = "any bits of the hash will do")]
        let Some(bucket) = self.buckets.get_mut(hash as usize % BUCKETS) else {
            return Action::Answer;
        };
        #[expect(clippy::cast_possible_truncation, reason = "only differences matter")]
        let now_ms = now_ms as u32;
        let gained = now_ms.wrapping_sub(bucket.updated_ms).saturating_mul(PER_SECOND);
        bucket.updated_ms = now_ms;
        bucket.millitokens = bucket.millitokens.saturating_add(gained).min(BURST * 1000);
        if bucket.millitokens >= 1000 {
            bucket.millitokens -= 1000;
            return Action::Answer;
        }
        // Resolvers whose address is not forged still get through, by TCP.
        self.drop_next = !self.drop_next;
        if self.drop_next { Action::Truncate } else { Action::Drop }
    }
}

/// The network of an address. Forged addresses hurt all of it, and a host of an IPv6 network can
/// use all its addresses.
pub(super) fn network(ip: IpAddr) -> u64 {
    match ip.to_canonical() {
        IpAddr::V4(ip) => u64::from(u32::from(ip) >> 8),
        // A /56. The top bit distinguishes it from IPv4 networks.
        IpAddr::V6(ip) => (1 << 63) | u64::try_from(u128::from(ip) >> 72).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_network_has_its_own_limit() {
        let mut limiter = RateLimiter::new();
        let answers = |limiter: &mut RateLimiter, ip: &str, now_ms| {
            let ip = ip.parse().unwrap();
            (0..2000).filter(|_| limiter.check(ip, now_ms) == Action::Answer).count()
        };
        assert_eq!(answers(&mut limiter, "192.0.2.1", 0), 400);
        assert_eq!(answers(&mut limiter, "192.0.2.77", 0), 0, "the same network");
        assert_eq!(answers(&mut limiter, "192.0.2.1", 1000), 200);
        assert_eq!(answers(&mut limiter, "192.0.2.1", 60_000), 400);
        assert_eq!(answers(&mut limiter, "2001:db8::1", 60_000), 400);
        assert_eq!(answers(&mut limiter, "2001:db8:0:ff::1", 60_000), 0, "the same network");
        assert_eq!(answers(&mut limiter, "127.0.0.1", 60_000), 2000);
        assert_eq!(answers(&mut limiter, "::ffff:127.0.0.1", 60_000), 2000);
    }

    #[test]
    fn every_second_query_beyond_the_limit_is_dropped() {
        let mut limiter = RateLimiter::new();
        let ip = "192.0.2.1".parse().unwrap();
        (0..400).for_each(|_| assert_eq!(limiter.check(ip, 0), Action::Answer));
        let actions = [0; 4].map(|now_ms| limiter.check(ip, now_ms));
        assert_eq!(actions, [Action::Truncate, Action::Drop, Action::Truncate, Action::Drop]);
    }
}

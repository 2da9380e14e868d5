//! Histograms of durations.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use concoord_http::Metric;

/// The upper bounds of the buckets, in microseconds.
pub(super) const BOUNDS_US: [u64; 18] = [
    50,
    100,
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    u64::MAX,
];

/// The histogram of `prometheus-client` does not tell its counts, which the status of a replica needs.
#[derive(Default)]
pub(super) struct Histogram {
    counts: [Cell<u64>; BOUNDS_US.len()],
    sum: Cell<Duration>,
}

impl Histogram {
    pub(super) fn record(&self, duration: Duration) {
        // Each call comes here, and most belong into the first buckets.
        let nanos = duration.as_nanos();
        let bucket =
            BOUNDS_US.iter().take_while(|bound| u128::from(**bound) * 1000 < nanos).count();
        if let Some(count) = self.counts.get(bucket) {
            count.update(|count| count + 1);
            self.sum.update(|sum| sum + duration);
        }
    }

    /// Returns the number of durations in each bucket.
    pub(super) fn counts(&self) -> impl Iterator<Item = u64> {
        self.counts.iter().map(Cell::get)
    }

    pub(super) fn add_to(&self, metric: &mut Metric, labels: &[(&'static str, &str)]) {
        let bounds =
            BOUNDS_US.map(|us| if us == u64::MAX { f64::INFINITY } else { us as f64 / 1e6 });
        let buckets = bounds.into_iter().zip(self.counts()).collect();
        metric.histogram(labels, self.sum.get().as_secs_f64(), buckets);
    }
}

/// Measures numbered operations that end in the order of their numbers.
#[derive(Default)]
pub(super) struct Stopwatch {
    running: VecDeque<(u64, Instant)>,
    histogram: Histogram,
}

impl Stopwatch {
    pub(super) fn start(&mut self, number: u64, now: Instant) {
        self.running.push_back((number, now));
    }

    pub(super) fn stop_up_to(&mut self, number: u64, now: Instant) {
        let ended = self.running.partition_point(|(running, _)| *running <= number);
        for (_, start) in self.running.drain(..ended) {
            self.histogram.record(now - start);
        }
    }

    pub(super) const fn histogram(&self) -> &Histogram {
        &self.histogram
    }
}

#[cfg(test)]
mod tests {
    use concoord_http::Exposition;

    use super::*;

    #[test]
    fn bucket_includes_its_bound_and_earlier_buckets() {
        let histogram = Histogram::default();
        for micros in [50, 51, 60_000_000] {
            histogram.record(Duration::from_micros(micros));
        }
        let mut to = Exposition::default();
        histogram.add_to(to.histograms("h", "Times."), &[]);
        let text = to.into_text();
        assert!(text.contains("\nh_bucket{le=\"0.00005\"} 1\nh_bucket{le=\"0.0001\"} 2\n"));
        assert!(text.ends_with("\"10\"} 2\nh_bucket{le=\"+Inf\"} 3\nh_sum 60.000101\nh_count 3\n"));
    }
}

//! The text format of Prometheus, version 0.0.4.

use std::fmt::Display;

use super::histogram::{BOUNDS_US, Histogram};

#[derive(Default)]
pub(super) struct Exposition(String);

impl Exposition {
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.header("gauge", name, help);
        self.sample(name, &[], value);
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.header("counter", name, help);
        self.sample(name, &[], value);
    }

    /// Begins a metric. Its samples follow.
    pub(super) fn header(&mut self, kind: &str, name: &str, help: &str) {
        self.0 += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    pub(super) fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let mut quoted = Vec::new();
        for (label, value) in labels {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            quoted.push(format!("{label}=\"{value}\""));
        }
        self.0 += name;
        if !quoted.is_empty() {
            self.0 += &format!("{{{}}}", quoted.join(","));
        }
        self.0 += &format!(" {value}\n");
    }

    /// Adds the samples of a histogram. Each bucket includes those before it.
    pub(super) fn histogram(&mut self, name: &str, labels: &[(&str, &str)], histogram: &Histogram) {
        let mut total = 0;
        for (bound, count) in BOUNDS_US.into_iter().zip(histogram.counts()) {
            total += count;
            let seconds = (bound as f64 / 1e6).to_string();
            let bound = ("le", if bound == u64::MAX { "+Inf" } else { &seconds });
            self.sample(&format!("{name}_bucket"), &[labels, &[bound]].concat(), total);
        }
        self.sample(&format!("{name}_sum"), labels, histogram.sum().as_secs_f64());
        self.sample(&format!("{name}_count"), labels, total);
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn labels_are_quoted() {
        let mut to = Exposition::default();
        to.sample("i", &[("l", "a\"b\\c\nd")], 1);
        assert_eq!(to.0, "i{l=\"a\\\"b\\\\c\\nd\"} 1\n");
    }

    #[test]
    fn bucket_includes_its_bound_and_earlier_buckets() {
        let histogram = Histogram::default();
        for micros in [50, 51, 60_000_000] {
            histogram.record(Duration::from_micros(micros));
        }
        let mut to = Exposition::default();
        to.histogram("h", &[], &histogram);
        assert!(to.0.starts_with("h_bucket{le=\"0.00005\"} 1\nh_bucket{le=\"0.0001\"} 2\n"));
        assert!(to.0.ends_with("} 2\nh_bucket{le=\"+Inf\"} 3\nh_sum 60.000101\nh_count 3\n"));
    }
}

//! Collects the values of one scrape, and passes them to `prometheus-client`.
//!
//! The result has the text format of Prometheus, version 0.0.4, which all scrapers read.

use std::fmt;

use num_traits::AsPrimitive;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, MetricEncoder, NoLabelSet,
    prometheus_text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

/// The metrics of one scrape.
#[derive(Debug, Default)]
pub struct Exposition(Vec<Metric>);

/// A metric with its samples.
#[derive(Debug)]
pub struct Metric {
    kind: MetricType,
    name: &'static str,
    help: &'static str,
    samples: Vec<(Labels, Sample)>,
}

type Labels = Vec<(&'static str, String)>;

#[derive(Debug)]
enum Sample {
    Number(f64),
    Histogram { sum: f64, buckets: Vec<(f64, u64)> },
}

impl Exposition {
    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &'static str, help: &'static str, value: impl AsPrimitive<f64>) {
        self.gauges(name, help).sample(&[], value);
    }

    /// Adds a counter without labels. Its name must end with `_total`.
    pub fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        value: impl AsPrimitive<f64>,
    ) {
        self.counters(name, help).sample(&[], value);
    }

    /// Adds a gauge, which gets its values from [`Metric::sample`].
    pub fn gauges(&mut self, name: &'static str, help: &'static str) -> &mut Metric {
        self.add(MetricType::Gauge, name, help)
    }

    /// Adds a counter, which gets its values from [`Metric::sample`].
    ///
    /// # Panics
    /// If the name does not end with `_total`.
    pub fn counters(&mut self, name: &'static str, help: &'static str) -> &mut Metric {
        // The library appends the suffix.
        let name = name.strip_suffix("_total").expect("the names of counters end with _total");
        self.add(MetricType::Counter, name, help)
    }

    /// Adds a histogram, which gets its values from [`Metric::histogram`].
    pub fn histograms(&mut self, name: &'static str, help: &'static str) -> &mut Metric {
        self.add(MetricType::Histogram, name, help)
    }

    /// Returns the text for the scraper.
    #[must_use]
    pub fn into_text(self) -> String {
        let mut registry = Registry::default();
        let mut text = String::new();
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry).expect("writing to a string can't fail");
        // For Prometheus 2, another spelling of a bound would be another series.
        text.replace(r#"le="5e-05"}"#, r#"le="0.00005"}"#)
    }

    fn add(&mut self, kind: MetricType, name: &'static str, help: &'static str) -> &mut Metric {
        self.0.push_mut(Metric { kind, name, help, samples: Vec::new() })
    }
}

impl Metric {
    /// Adds a value of a gauge or a counter.
    pub fn sample(&mut self, labels: &[(&'static str, &str)], value: impl AsPrimitive<f64>) {
        self.add(labels, Sample::Number(value.as_()));
    }

    /// Adds a histogram. Each bucket is an upper bound, and the number of values that fit into no
    /// earlier bucket.
    pub fn histogram(
        &mut self,
        labels: &[(&'static str, &str)],
        sum: f64,
        buckets: Vec<(f64, u64)>,
    ) {
        self.add(labels, Sample::Histogram { sum, buckets });
    }

    fn add(&mut self, labels: &[(&'static str, &str)], sample: Sample) {
        let labels = labels.iter().map(|&(name, value)| (name, value.to_owned()));
        self.samples.push((labels.collect(), sample));
    }
}

impl Collector for Exposition {
    fn encode(&self, mut to: DescriptorEncoder<'_>) -> fmt::Result {
        for Metric { kind, name, help, samples } in &self.0 {
            let mut to = to.encode_descriptor(name, help, None, *kind)?;
            for (labels, sample) in samples {
                let mut to = to.encode_family(labels)?;
                match sample {
                    // A whole number is written without a point, so that scripts can read an integer.
                    Sample::Number(value) if *value == (*value as u64) as f64 => {
                        encode_number(to, *kind, *value as u64)?;
                    }
                    Sample::Number(value) => encode_number(to, *kind, *value)?,
                    Sample::Histogram { sum, buckets } => {
                        let count = buckets.iter().map(|(_, count)| count).sum();
                        to.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)?;
                    }
                }
            }
        }
        Ok(())
    }
}

fn encode_number(
    mut to: MetricEncoder<'_>,
    kind: MetricType,
    value: impl EncodeCounterValue + EncodeGaugeValue,
) -> fmt::Result {
    if kind == MetricType::Counter {
        to.encode_counter::<NoLabelSet, _, f64>(&value, None)
    } else {
        to.encode_gauge(&value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_has_one_suffix_and_whole_numbers_have_no_point() {
        let mut to = Exposition::default();
        to.counter("c_total", "Calls.", 3.0);
        to.gauge("g", "Skew.", -0.5);
        let expected = "# HELP c_total Calls.\n# TYPE c_total counter\nc_total 3\n\
                        # HELP g Skew.\n# TYPE g gauge\ng -0.5\n";
        assert_eq!(to.into_text(), expected);
    }

    #[test]
    fn labels_are_quoted() {
        let mut to = Exposition::default();
        to.gauges("i", "Info.").sample(&[("l", "a\"b\\c\nd")], 1);
        assert!(to.into_text().ends_with("\ni{l=\"a\\\"b\\\\c\\nd\"} 1\n"));
    }
}

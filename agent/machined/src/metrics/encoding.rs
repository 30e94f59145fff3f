//! Metric families and their encoding as OpenMetrics text.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

type Labels = Vec<(&'static str, String)>;

/// A metric family with its samples.
#[derive(Debug)]
pub(super) struct Metric {
    name: &'static str,
    help: &'static str,
    /// Whether the metric is a counter rather than a gauge.
    is_counter: bool,
    samples: Vec<(Labels, f64)>,
}

#[derive(Debug)]
struct Metrics(Vec<Metric>);

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        for metric in &self.0 {
            let kind = if metric.is_counter {
                MetricType::Counter
            } else {
                MetricType::Gauge
            };
            let mut family = encoder.encode_descriptor(metric.name, metric.help, None, kind)?;
            for (labels, value) in &metric.samples {
                let sample = family.encode_family(labels)?;
                if metric.is_counter {
                    ConstCounter::new(*value).encode(sample)?
                } else {
                    ConstGauge::new(*value).encode(sample)?
                }
            }
        }
        Ok(())
    }
}

pub(super) fn encode(all: Vec<Metric>) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Metrics(all)));
    let mut text = String::new();
    let _infallible = text::encode(&mut text, &registry);
    text
}

pub(super) fn gauge(name: &'static str, help: &'static str, samples: Vec<(Labels, f64)>) -> Metric {
    Metric {
        name,
        help,
        is_counter: false,
        samples,
    }
}

pub(super) fn counter(
    name: &'static str,
    help: &'static str,
    samples: Vec<(Labels, f64)>,
) -> Metric {
    Metric {
        is_counter: true,
        ..gauge(name, help, samples)
    }
}

pub(super) fn unlabeled(value: f64) -> Vec<(Labels, f64)> {
    vec![(Vec::new(), value)]
}

pub(super) fn bool_value(is: bool) -> f64 {
    f64::from(u8::from(is))
}

/// Converts a count to `f64`, the only sample type in Prometheus.
pub(super) fn number(value: u64) -> f64 {
    value as f64
}

pub(super) fn seconds(milliseconds: i64) -> f64 {
    milliseconds as f64 / 1000.0
}

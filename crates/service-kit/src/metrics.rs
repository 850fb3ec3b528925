//! The Prometheus recorder of a process, and the metrics that every process has.

use std::{collections::BTreeMap, sync::Mutex};

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram, gauge};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use metrics_process::Collector;

/// What the process was built from. Always 1; the labels say it.
pub(crate) const BUILD_INFO: &str = "concordat_build_info";
const READY: &str = "concordat_ready";
/// The commit, if whoever built the program named it.
const REVISION: Option<&str> = option_env!("CONCORDAT_REVISION");

/// Bucket bounds of every duration histogram, in seconds: 50 us to 10 s, about three a decade's third where latencies are decided.
pub(crate) const SECONDS_BUCKETS: &[f64] = &[
    50e-6, 100e-6, 200e-6, 350e-6, 500e-6, 700e-6, 1e-3, 1.5e-3, 2e-3, 3e-3, 5e-3, 7e-3, 10e-3, 15e-3, 20e-3,
    30e-3, 50e-3, 70e-3, 0.1, 0.15, 0.2, 0.35, 0.5, 1.0, 2.0, 5.0, 10.0,
];

/// Further bounds for the length of a partition, from 30 seconds to 60 days.
const PARTITION_BUCKETS: &[f64] =
    &[30.0, 60.0, 300.0, 900.0, 3600.0, 21_600.0, 86_400.0, 604_800.0, 5_184_000.0];

/// Bucket bounds of histograms whose name ends in `_bytes`: 64 B to 16 MiB.
pub(crate) const BYTES_BUCKETS: &[f64] =
    &[64.0, 256.0, 1024.0, 4096.0, 16384.0, 65536.0, 262_144.0, 1_048_576.0, 4_194_304.0, 16_777_216.0];

/// Bucket bounds of histograms whose name ends in `_entries` (batch sizes, queue lengths): 1 to 4096.
pub(crate) const ENTRIES_BUCKETS: &[f64] =
    &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0, 4096.0];

/// What kind a metric is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only ever grows.
    Counter,
    /// A current value.
    Gauge,
    /// A distribution of counts.
    Histogram,
    /// A distribution of durations, in seconds.
    Seconds,
}

/// A metric: its name, what kind it is, and what it says.
pub type Description = (&'static str, Kind, &'static str);

/// Declares metrics: a constant for each name, and `DESCRIPTIONS` with all of them. `docs/reference/metrics.md` lists them.
#[macro_export]
macro_rules! metrics {
    ($($constant:ident = $kind:ident $name:literal, $text:literal;)*) => {
        $(#[doc = $text] pub const $constant: &str = $name;)*
        /// Every metric that is declared here.
        pub const DESCRIPTIONS: &[$crate::metrics::Description] =
            &[$(($constant, $crate::metrics::Kind::$kind, $text)),*];
    };
}

/// Registers descriptions with the recorder of this process.
pub fn describe(descriptions: &[Description]) {
    for &(name, kind, text) in descriptions {
        match kind {
            Kind::Counter => describe_counter!(name, text),
            Kind::Gauge => describe_gauge!(name, text),
            Kind::Histogram => describe_histogram!(name, text),
            Kind::Seconds => describe_histogram!(name, Unit::Seconds, text),
        }
    }
}

/// The recorder could not be installed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot record metrics: {0}")]
pub struct RecorderError(String);

/// Installs the recorder of this process, or returns the one that is installed: several services may share a process.
pub fn recorder() -> Result<PrometheusHandle, RecorderError> {
    static INSTALLED: Mutex<Option<PrometheusHandle>> = Mutex::new(None);
    let mut installed = INSTALLED.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    if let Some(handle) = &*installed {
        return Ok(handle.clone());
    }
    let partitions = [SECONDS_BUCKETS, PARTITION_BUCKETS].concat();
    let handle = PrometheusBuilder::new()
        .set_buckets(SECONDS_BUCKETS)
        .and_then(|b| b.set_buckets_for_metric(Matcher::Suffix("_forked_seconds".into()), &partitions))
        .and_then(|b| b.set_buckets_for_metric(Matcher::Suffix("_bytes".into()), BYTES_BUCKETS))
        .and_then(|b| b.set_buckets_for_metric(Matcher::Suffix("_entries".into()), ENTRIES_BUCKETS))
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|error| RecorderError(error.to_string()))?;
    Collector::default().describe();
    describe_gauge!(BUILD_INFO, "Version and revision of this build");
    describe_gauge!(READY, "1 while a component of /readyz is ready, else 0");
    let revision = REVISION.unwrap_or("unknown");
    gauge!(BUILD_INFO, "version" => env!("CARGO_PKG_VERSION"), "revision" => revision).set(1.0);
    *installed = Some(handle.clone());
    Ok(handle)
}

pub(crate) fn ready(component: &'static str, is_ready: bool) {
    gauge!(READY, "component" => component).set(f64::from(is_ready));
}

/// Everything that is measured, and what the operating system says about the process (`process_*`), as Prometheus reads it.
pub(crate) fn render(handle: &PrometheusHandle) -> String {
    Collector::default().collect();
    handle.render().split_inclusive('\n').filter(|line| !line.ends_with(" -inf\n")).collect()
}

/// The value of a gauge whose subject no longer exists. The recorder cannot delete a series, so the page omits those with this value.
pub const ABSENT: f64 = f64::NEG_INFINITY;

/// The name and the labels of one series.
pub type Series = (&'static str, Vec<(&'static str, String)>);

/// Gauges whose labels come and go.
#[derive(Default)]
pub struct GaugeSet(BTreeMap<Series, f64>);

impl GaugeSet {
    /// Sets these gauges, and removes those of the previous call that are not among them.
    pub fn replace(&mut self, values: impl IntoIterator<Item = (Series, f64)>) {
        let before = std::mem::replace(&mut self.0, values.into_iter().collect());
        let gone =
            before.keys().filter(|series| !self.0.contains_key(series)).map(|series| (series, &ABSENT));
        for ((name, labels), value) in gone.chain(&self.0) {
            gauge!(*name, labels).set(*value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_that_is_not_set_again_leaves_the_page() {
        let (handle, mut gauges) = (recorder().unwrap(), GaugeSet::default());
        let of = |cell: &str| (("concordat_test_cell", vec![("cell", cell.to_owned())]), 0.0);
        gauges.replace([of("kept"), of("gone")]);
        assert!(render(&handle).contains("\"gone\"} 0"));
        gauges.replace([of("kept")]);
        let page = render(&handle);
        assert!(page.contains("\"kept\"} 0") && !page.contains("\"gone\""), "{page}");
    }

    #[test]
    fn installing_twice_gives_the_same_recorder() {
        let first = recorder().unwrap();
        let second = recorder().unwrap();
        metrics::counter!("concordat_test_recorder_total").increment(3);
        metrics::histogram!("concordat_test_latency_seconds").record(60e-6);
        metrics::histogram!("concordat_test_batch_entries").record(3.0);
        metrics::histogram!("concordat_test_forked_seconds").record(45.0);
        for text in [first.render(), second.render()] {
            assert!(text.contains("concordat_test_recorder_total 3"), "{text}");
            assert!(text.contains("concordat_test_latency_seconds_bucket{le=\"0.0001\"} 1"), "{text}");
            assert!(text.contains("concordat_test_batch_entries_bucket{le=\"4\"} 1"), "{text}");
            assert!(text.contains("concordat_test_forked_seconds_bucket{le=\"60\"} 1"), "{text}");
        }
    }

    #[test]
    fn every_process_says_what_it_was_built_from_and_what_it_uses() {
        let text = render(&recorder().unwrap());
        let page = include_str!("../../../docs/reference/metrics.md");
        for name in [
            BUILD_INFO,
            "process_cpu_seconds_total",
            "process_open_fds",
            "process_max_fds",
            "process_resident_memory_bytes",
            "process_virtual_memory_bytes",
            "process_start_time_seconds",
            "process_threads",
        ] {
            assert!(text.lines().any(|line| line.starts_with(name)), "{name} is not exported");
            assert!(page.contains(&format!("`{name}`")), "{name} is not in docs/reference/metrics.md");
        }
    }

    #[test]
    fn bucket_bounds_ascend() {
        for bounds in [&[SECONDS_BUCKETS, PARTITION_BUCKETS].concat(), BYTES_BUCKETS, ENTRIES_BUCKETS] {
            assert!(bounds.is_sorted_by(|a, b| a < b));
        }
    }
}

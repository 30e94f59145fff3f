//! Finds slow disks by comparing the fsync latency of the etcd members' write-ahead logs.

use std::time::Duration;

use super::EtcdProblem;

/// The bucket of etcd's fsync histogram, in seconds, above which an fsync counts as delayed.
pub const DELAYED_FSYNC_BUCKET: &str = "0.016";

/// The mean fsync latency from which a disk counts as slow.
const SLOW_MEAN: Duration = Duration::from_millis(25);

/// A slow disk is a problem if its mean latency is this many times that of the fastest member.
const OUTLIER_FACTOR: u32 = 5;

/// The number of fsyncs that a member needs to be compared with other members.
const MIN_COMPARED_FSYNCS: u32 = 3;

const NEXT_STEP: &str = "stop other workloads that write to that disk, or move etcd to a dedicated SSD with machine.volumes";

/// The fsyncs that one etcd member completed during a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FsyncSample {
    pub count: u32,
    /// The number of fsyncs above [`DELAYED_FSYNC_BUCKET`].
    pub delayed: u32,
    pub total_time: Duration,
}

impl FsyncSample {
    fn mean(&self) -> Duration {
        self.total_time.checked_div(self.count).unwrap_or_default()
    }

    /// Most fsyncs must be delayed, because a single stall is enough to raise the mean.
    fn is_slow(&self) -> bool {
        self.mean() >= SLOW_MEAN && self.delayed > self.count / 2
    }
}

/// An etcd member's name, with its fsyncs or the reason why the measurement failed.
pub type DiskMeasurement = (String, Result<FsyncSample, String>);

/// The result of [`assess_disks`].
#[derive(Debug, Default)]
pub struct DiskAssessment {
    /// The disks that are slow, and much slower than another member's disk.
    pub problems: Vec<EtcdProblem>,
    /// The other slow disks, and failed measurements. A cluster may run on slow hardware by design.
    pub advice: Vec<String>,
}

/// Evaluates measurements that were taken on all members at the same time.
pub fn assess_disks(measurements: &[DiskMeasurement]) -> DiskAssessment {
    let fastest = measurements
        .iter()
        .filter_map(|(name, sample)| Some((name, sample.as_ref().ok()?)))
        .filter(|(_, sample)| sample.count >= MIN_COMPARED_FSYNCS)
        .map(|(name, sample)| (sample.mean(), name))
        .min();
    let mut assessment = DiskAssessment::default();
    for (name, sample) in measurements {
        match sample {
            Err(why) => assessment.advice.push(format!(
                "cannot measure the disk latency of etcd member {name}: {why}"
            )),
            Ok(sample) if sample.count == 0 => assessment.advice.push(format!(
                "etcd member {name} completed no fsync during the measurement: its disk may be \
                 stalled, or it receives no writes from the leader"
            )),
            Ok(sample) if sample.is_slow() => {
                let mean = sample.mean();
                let slow = format!(
                    "etcd member {name} has a slow disk: an fsync takes {} on average",
                    milliseconds(mean)
                );
                match fastest.filter(|_| sample.count >= MIN_COMPARED_FSYNCS) {
                    Some((best, other)) if mean / OUTLIER_FACTOR >= best => {
                        assessment.problems.push(EtcdProblem {
                            cause: format!("{slow}, but {} on {other}", milliseconds(best)),
                            next: NEXT_STEP.to_owned(),
                        });
                    }
                    _ => assessment.advice.push(format!(
                        "{slow}, and should take less than 10 ms; {NEXT_STEP}"
                    )),
                }
            }
            Ok(sample) if sample.mean() >= SLOW_MEAN => assessment.advice.push(format!(
                "the disk of etcd member {name} stalled during the measurement: {} fsyncs took {} \
                 in total; if this repeats, {NEXT_STEP}",
                sample.count,
                milliseconds(sample.total_time)
            )),
            Ok(_) => {}
        }
    }
    assessment
}

fn milliseconds(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Assesses members that have the given fsync durations in milliseconds.
    fn assess(members: &[&[u64]]) -> DiskAssessment {
        let measurements = members.iter().zip(1..).map(|(fsyncs, number)| {
            let sample = FsyncSample {
                count: fsyncs.len().try_into().unwrap(),
                delayed: fsyncs.iter().map(|ms| u32::from(*ms > 16)).sum(),
                total_time: Duration::from_millis(fsyncs.iter().sum()),
            };
            (format!("cp{number}"), Ok(sample))
        });
        assess_disks(&measurements.collect::<Vec<_>>())
    }

    #[test]
    fn disk_that_is_much_slower_than_another_is_a_problem() {
        let found = assess(&[&[2; 20], &[100; 20], &[3; 20]]);
        assert_eq!((found.problems.len(), found.advice.len()), (1, 0));
        assert_eq!(
            found.problems[0].cause,
            "etcd member cp2 has a slow disk: an fsync takes 100.0 ms on average, but 2.0 ms on cp1"
        );
        assert_eq!(assess(&[&[2; 9], &[90; 9], &[80; 9]]).problems.len(), 2);
    }

    #[test]
    fn slow_disk_without_a_reliable_comparison_is_advice() {
        for (found, advice) in [
            (assess(&[&[100; 15]]), 1),
            (assess(&[&[100; 15], &[40; 15]]), 2),
            (assess(&[&[2; 20], &[2500]]), 1),
            (assess(&[&[2; 20], &[]]), 1),
            (assess_disks(&[("cp1".into(), Err("timeout".into()))]), 1),
        ] {
            assert_eq!((found.problems.len(), found.advice.len()), (0, advice));
        }
    }

    #[test]
    fn single_stall_is_advice_and_difference_between_fast_disks_is_ignored() {
        let found = assess(&[&[1; 20], &[20; 20], &[1, 1, 900, 1]]);
        assert!(found.problems.is_empty() && found.advice.len() == 1);
        assert!(found.advice[0].contains("cp3 stalled"));
    }
}

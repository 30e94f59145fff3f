//! Measures the current fsync latency of etcd members, from two readings of each member's metrics.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context;
use etcd_client::{AlarmAction, AlarmType};
use futures_util::future::join_all;
use machine_plan::etcd::health::disks::{DELAYED_FSYNC_BUCKET, DiskMeasurement, FsyncSample};
use machine_plan::etcd::membership::EtcdMember;
use tokio::time::{sleep, timeout};

use super::{EtcdClient, member_address};
use crate::etcd::writes::{parse_fsync_counts, parse_total_fsync_time};
use crate::etcd::{EtcdError, MAX_METRICS_BYTES, RESPONSE_TIMEOUT, http_get_over, timeout_message};

const MEASUREMENT_TIME: Duration = Duration::from_secs(3);
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

impl EtcdClient {
    /// Measures all `members` during the same few seconds. The cluster must have quorum.
    pub async fn measure_disks(&self, members: &[EtcdMember]) -> Vec<DiskMeasurement> {
        let read_all = || join_all(members.iter().map(|member| self.member_metrics(member)));
        let before = read_all().await;
        let voters = members.iter().filter(|member| !member.learner);
        if let Some(ip) = voters
            .max_by_key(|member| member.leader)
            .and_then(member_address)
            && let Ok(Err(error)) = timeout(MEASUREMENT_TIME, self.cause_fsyncs(ip)).await
        {
            let failed =
                |member: &EtcdMember| (member.display_name().to_owned(), Err(error.to_string()));
            return members.iter().map(failed).collect();
        }
        let after = read_all().await;
        let readings = members.iter().zip(before.into_iter().zip(after));
        let measurements = readings.map(|(member, (before, after))| {
            let sample = before.and_then(|before| {
                fsyncs_between(&before, &after?)
                    .context("the member has restarted, or serves no metrics on its client port")
            });
            (
                member.display_name().to_owned(),
                sample.map_err(|error| error.to_string()),
            )
        });
        measurements.collect()
    }

    /// Lists the alarms until cancelled, because a quiet cluster has too few fsyncs to measure. The
    /// request changes no data, but etcd commits it to every member's write-ahead log.
    async fn cause_fsyncs(&self, ip: IpAddr) -> Result<(), EtcdError> {
        let mut client = self.connect(ip).await?;
        loop {
            Box::pin(client.alarm(AlarmAction::Get, AlarmType::None, None)).await?;
            sleep(REQUEST_INTERVAL).await;
        }
    }

    /// Uses the client port, because a member's metrics port listens only on loopback.
    async fn member_metrics(&self, member: &EtcdMember) -> anyhow::Result<String> {
        let ip = member_address(member).ok_or(EtcdError::UnknownMemberAddress)?;
        let request = async {
            let stream = self.connect_tls(ip, b"http/1.1").await?;
            anyhow::Ok(http_get_over(stream, "/metrics", MAX_METRICS_BYTES).await?)
        };
        timeout(RESPONSE_TIMEOUT, Box::pin(request))
            .await
            .with_context(timeout_message)?
    }
}

/// Returns `None` if the histogram is missing or has been reset.
fn fsyncs_between(before: &str, after: &str) -> Option<FsyncSample> {
    let old = parse_fsync_counts(before, DELAYED_FSYNC_BUCKET)?;
    let new = parse_fsync_counts(after, DELAYED_FSYNC_BUCKET)?;
    Some(FsyncSample {
        count: new.all.checked_sub(old.all)?.try_into().ok()?,
        delayed: new.slow.checked_sub(old.slow)?.try_into().ok()?,
        total_time: parse_total_fsync_time(after)?.checked_sub(parse_total_fsync_time(before)?)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_has_only_the_fsyncs_between_two_readings() {
        let metrics = |quick: &str, count: &str, sum: &str| {
            let name = "etcd_disk_wal_fsync_duration_seconds";
            format!(
                "{name}_bucket{{le=\"0.016\"}} {quick}\n{name}_sum {sum}\n{name}_count {count}\n"
            )
        };
        let before = metrics("999990", "1e+06", "2000.5");
        let after = metrics("999992", "1.00002e+06", "2002.5");
        let expected = FsyncSample {
            count: 20,
            delayed: 18,
            total_time: Duration::from_secs(2),
        };
        assert_eq!(fsyncs_between(&before, &after), Some(expected));
        assert_eq!(fsyncs_between(&before, &metrics("5", "5", "0.01")), None);
    }
}

//! Lists the processes from procfs. Arguments and environments are never read.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use machined_proto::v1::{HostProcess, ListHostProcessesResponse};

use super::owners::PodNames;
use super::truncate_list;

/// The time between the two readings of the processes' CPU times.
const SAMPLE_TIME: Duration = Duration::from_millis(250);

/// The unit of CPU times in procfs, which is the same on x86-64 and arm64.
const TICK_MS: u64 = 10;

/// `PF_KTHREAD`, the flag of a kernel thread.
const KERNEL_THREAD_FLAG: u64 = 0x0020_0000;

pub(super) fn scan_processes(pods: &PodNames) -> anyhow::Result<ListHostProcessesResponse> {
    let page_bytes = page_bytes().unwrap_or(4096);
    // A process can exit at any time, and is then left out.
    let read = |pid: u32| {
        let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
        parse_stat(&String::from_utf8_lossy(&stat), page_bytes)
    };
    let pids = std::fs::read_dir("/proc")?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let pids = pids.filter(|pid| *pid != std::process::id());
    let first: Vec<_> = pids
        .filter_map(|pid| Some((pid, read(pid)?.cpu_ms, Instant::now())))
        .collect();
    std::thread::sleep(SAMPLE_TIME);
    let second = first.into_iter().filter_map(|(pid, cpu_ms, read_at)| {
        let mut process = read(pid)?;
        let used_ms = process.cpu_ms.saturating_sub(cpu_ms);
        process.cpu_percent = (used_ms as f64 / read_at.elapsed().as_secs_f64() / 10.0).round();
        Some(process)
    });
    let (mut processes, mut warnings) = (second.collect::<Vec<_>>(), Vec::new());
    processes.sort_by_key(|process| Reverse(process.memory_bytes));
    processes.sort_by(|a, b| b.cpu_percent.total_cmp(&a.cpu_percent));
    truncate_list(&mut processes, "processes", &mut warnings);
    for process in processes
        .iter_mut()
        .filter(|process| process.owner.is_empty())
    {
        let cgroups =
            std::fs::read_to_string(format!("/proc/{}/cgroup", process.pid)).unwrap_or_default();
        let unified = cgroups.lines().find_map(|line| line.strip_prefix("0::"));
        process.owner = pods.owner_of_cgroup(unified.unwrap_or_default());
    }
    Ok(ListHostProcessesResponse {
        processes,
        warnings,
    })
}

fn page_bytes() -> Option<u64> {
    let mappings = std::fs::read_to_string("/proc/self/smaps").ok()?;
    let kibibytes = mappings
        .split_once("KernelPageSize:")?
        .1
        .split_whitespace()
        .next()?;
    Some(kibibytes.parse::<u64>().ok()? << 10)
}

fn parse_stat(stat: &str, page_bytes: u64) -> Option<HostProcess> {
    let (pid, rest) = stat.split_once(" (")?;
    // A process can put any character into its name.
    let (name, rest) = rest.rsplit_once(") ")?;
    let fields: Vec<_> = rest.split(' ').collect();
    // The fields are numbered as in proc_pid_stat(5), where the state is field 3.
    let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    let is_kernel_thread = number(9)? & KERNEL_THREAD_FLAG != 0;
    Some(HostProcess {
        pid: pid.parse().ok()?,
        name: name.to_owned(),
        owner: if is_kernel_thread { "kernel" } else { "" }.to_owned(),
        state: (*fields.first()?).to_owned(),
        cpu_percent: 0.0,
        cpu_ms: (number(14)? + number(15)?) * TICK_MS,
        memory_bytes: number(24)? * page_bytes,
        threads: number(20)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_name_cannot_forge_other_fields() {
        let stat =
            "42 (a) R 1 (\n) D 1 42 42 0 -1 4194560 9 0 0 0 30 12 0 0 20 0 7 0 100 999 5 0\n";
        let process = parse_stat(stat, 4096).unwrap();
        assert_eq!(
            [process.name, process.state, process.owner],
            ["a) R 1 (\n", "D", ""]
        );
        assert_eq!(
            [process.cpu_ms, process.threads, process.memory_bytes],
            [420, 7, 20480]
        );
    }
}

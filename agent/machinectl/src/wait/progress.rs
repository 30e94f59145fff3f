//! Progress lines on standard error for commands that wait.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use machine_config::cluster_file::HiddenValues;
use machined_proto::v1::{Condition, StatusResponse};

use super::{is_crash_loop, is_kubernetes_node, quote_log};
use crate::time;

/// How long a wait may go without output before it prints what it is still waiting for.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

static HIDDEN_VALUES: OnceLock<HiddenValues> = OnceLock::new();

/// Removes these values from all later progress lines, which quote the machines' messages.
pub fn hide_in_progress_lines(values: &HiddenValues) {
    HIDDEN_VALUES.get_or_init(|| values.clone());
}

/// Prints state changes, each with the time since the command started.
#[derive(Debug)]
pub struct ProgressPrinter {
    name: String,
    started: Instant,
    last_states: BTreeMap<String, String>,
    last_line: tokio::time::Instant,
    /// The name and object of each printed crash condition, and whether it had log lines.
    reported_crashes: Vec<(String, bool)>,
}

impl ProgressPrinter {
    /// Creates a progress printer that measures time from now and starts each line with `name`.
    pub fn new(name: &str) -> Self {
        Self::with_start_time(name, Instant::now())
    }

    /// Creates a progress printer that measures time from `started`.
    pub fn with_start_time(name: &str, started: Instant) -> Self {
        Self {
            name: name.to_owned(),
            started,
            last_states: BTreeMap::new(),
            last_line: tokio::time::Instant::now(),
            reported_crashes: Vec::new(),
        }
    }

    /// Records the state of `subject` without printing it, so that only later changes are printed.
    pub fn record_without_printing(&mut self, subject: &str, state: &str) {
        self.last_states
            .insert(subject.to_owned(), state.to_owned());
    }

    /// Prints the state of `subject` if it has changed since it was last printed or recorded.
    pub fn print_if_changed(&mut self, subject: &str, state: &str) {
        if self
            .last_states
            .get(subject)
            .is_some_and(|last| last == state)
        {
            return;
        }
        self.record_without_printing(subject, state);
        self.print(&format!("{subject}: {state}"));
    }

    /// Runs `work`, and prints "still waiting for `subject`" whenever nothing was printed for 30 seconds.
    pub async fn run_with_still_waiting_messages<T>(
        &mut self,
        subject: &str,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                // Poll the reminder first. Otherwise a loop whose requests complete immediately
                // would never print a reminder.
                biased;
                () = tokio::time::sleep_until(self.last_line + REMINDER_INTERVAL) => {
                    self.print(&format!("still waiting for {subject}"));
                }
                result = &mut work => return result,
            }
        }
    }

    /// Sleeps between two polls, and prints "still waiting for `subject`" if a reminder is due.
    pub async fn pause_between_polls(&mut self, subject: &str, pause: Duration) {
        self.run_with_still_waiting_messages(subject, tokio::time::sleep(pause))
            .await;
    }

    fn print(&mut self, line: &str) {
        self.last_line = tokio::time::Instant::now();
        let elapsed = time::format_duration(self.started.elapsed());
        let line = HIDDEN_VALUES
            .get()
            .map_or_else(|| line.to_owned(), |all| all.scrub(line.to_owned()));
        crate::tell!("[{elapsed:>6}] {}: {line}", self.name);
    }

    pub(super) fn print_status_changes(&mut self, status: &StatusResponse) {
        self.print_if_changed("generation", &status.generation.to_string());
        for stage in &status.stages {
            let state = match stage.message.as_str() {
                "" => stage.verdict.clone(),
                message => format!("{} ({message})", stage.verdict),
            };
            self.print_if_changed(&stage.name, &state);
        }
        if is_kubernetes_node(status) {
            let ready = if status.node_ready {
                "Ready"
            } else {
                "not Ready"
            };
            self.print_if_changed("kubernetes node", ready);
        }
        for report in self.new_crash_reports(&status.conditions) {
            self.print(&report);
        }
    }

    /// Describes each crash once, with its log lines. `settings-refused` counts as a crash, because
    /// the agent may revert the settings and clear the crash loop between two polls.
    fn new_crash_reports(&mut self, conditions: &[Condition]) -> Vec<String> {
        let previous = std::mem::take(&mut self.reported_crashes);
        let is_crash = |one: &&Condition| is_crash_loop(one) || one.name == "settings-refused";
        let mut reports = Vec::new();
        for crash in conditions.iter().filter(is_crash) {
            let key = (
                format!("{} {}", crash.name, crash.object),
                !crash.log.is_empty(),
            );
            if !previous.contains(&key) {
                reports.push(format!(
                    "{}: {}{}",
                    key.0,
                    crash.message,
                    quote_log(&crash.log)
                ));
            }
            self.reported_crashes.push(key);
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[test]
    fn crash_loop_is_reported_once_with_its_log_and_again_if_it_returns() {
        let crash = |restarts: u32| {
            [Condition {
                name: "pod-crash-loop".into(),
                object: "etcd".into(),
                message: format!("restarted {restarts} times"),
                log: vec!["unknown flag".into()],
                ..Default::default()
            }]
        };
        let mut progress = ProgressPrinter::new("cp1");
        let report = ["pod-crash-loop etcd: restarted 3 times\n  | unknown flag"];
        assert_eq!(progress.new_crash_reports(&crash(3)), report);
        assert!(progress.new_crash_reports(&crash(4)).is_empty());
        assert!(progress.new_crash_reports(&[]).is_empty());
        assert_eq!(progress.new_crash_reports(&crash(3)), report);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_wait_prints_a_line_every_30_seconds() {
        let (start, mut progress) = (Instant::now(), ProgressPrinter::new("cp1"));
        progress
            .run_with_still_waiting_messages("x", sleep(Duration::from_secs(100)))
            .await;
        assert_eq!((progress.last_line - start).as_secs(), 90);
    }

    #[tokio::test(start_paused = true)]
    async fn polling_an_unchanged_state_prints_a_still_waiting_line_after_30_seconds() {
        let (start, mut progress) = (Instant::now(), ProgressPrinter::new("cp1"));
        for _ in 0..45 {
            progress
                .run_with_still_waiting_messages("x", async {})
                .await;
            progress.print_if_changed("stage", "waiting");
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!((progress.last_line - start).as_secs(), 30);
    }
}

//! A database client outside the cluster, which records each acknowledged commit.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use qemu_tests::{RoutedCluster, put, until};

/// The primary's address, from the MetalLB pool in the manual.
pub(crate) const ADDRESS: &str = "192.0.2.245";

/// The file with the acknowledged rows of all stages so far.
const ACKNOWLEDGED: &str = "acknowledged-rows.json";

const INSERT_INTERVAL: Duration = Duration::from_secs(1);

/// After this time without a response, the writer opens a new connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the empty table.
pub(crate) fn create_table(cluster: &RoutedCluster<'_>) -> anyhow::Result<()> {
    until(900, "the table to be created", || {
        let statement = "CREATE TABLE IF NOT EXISTS rows (id bigint PRIMARY KEY)";
        Connection::open()?
            .execute(statement, "CREATE TABLE")
            .map(|()| true)
    })?;
    put(&cluster.home().join(ACKNOWLEDGED), "[]")
}

/// Returns the rows that were acknowledged in all completed steps.
pub(crate) fn acknowledged_rows(cluster: &RoutedCluster<'_>) -> anyhow::Result<BTreeSet<i64>> {
    let file = std::fs::read(cluster.home().join(ACKNOWLEDGED))?;
    Ok(serde_json::from_slice(&file)?)
}

/// Inserts rows during `work`, and then until an insert succeeds. Reports the longest time between two commits.
pub(crate) fn write_during<'a>(
    cluster: &mut RoutedCluster<'a>,
    step: &str,
    work: impl FnOnce(&mut RoutedCluster<'a>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut writer = Writer {
        rows: acknowledged_rows(cluster)?,
        connection: None,
        last_commit: Instant::now(),
        longest_gap: Duration::ZERO,
    };
    until(900, "a commit before the step", || Ok(writer.insert()))?;
    writer.longest_gap = Duration::ZERO;
    let worked = std::thread::scope(|scope| {
        let (stop, stopped) = channel::<()>();
        let writer = &mut writer;
        scope.spawn(move || {
            while stopped.recv_timeout(INSERT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                writer.insert();
            }
        });
        let worked = work(cluster);
        drop(stop);
        worked
    });
    let result =
        worked.and_then(|()| until(1800, "a commit after the step", || Ok(writer.insert())));
    let (count, seconds) = (writer.rows.len(), writer.longest_gap.as_secs());
    eprintln!("{step}: longest write outage {seconds} s, {count} acknowledged rows so far");
    put(
        &cluster.home().join(ACKNOWLEDGED),
        &serde_json::to_string(&writer.rows)?,
    )?;
    result
}

struct Writer {
    rows: BTreeSet<i64>,
    connection: Option<Connection>,
    last_commit: Instant,
    longest_gap: Duration,
}

impl Writer {
    /// Inserts a row, and returns whether the database acknowledged the commit.
    fn insert(&mut self) -> bool {
        // An ID is never used again, because an insert that was not acknowledged may have been committed.
        let id = jiff::Timestamp::now().as_millisecond();
        let connection = self.connection.take().map_or_else(Connection::open, Ok);
        let inserted = connection.and_then(|mut connection| {
            connection.execute(&format!("INSERT INTO rows VALUES ({id})"), "INSERT 0 1")?;
            Ok(connection)
        });
        self.connection = inserted
            .inspect_err(|error| eprintln!("writer: {error:#}"))
            .ok();
        if self.connection.is_some() {
            self.rows.insert(id);
            self.longest_gap = self.longest_gap.max(self.last_commit.elapsed());
            self.last_commit = Instant::now();
        }
        self.connection.is_some()
    }
}

/// A running psql.
struct Connection {
    child: Child,
    lines: Receiver<String>,
}

impl Connection {
    fn open() -> anyhow::Result<Self> {
        let (output, output_writer) = std::io::pipe()?;
        let child = Command::new("psql")
            .args(["--no-psqlrc", "--no-password"])
            .arg(format!(
                "postgresql://app@{ADDRESS}/app?sslmode=disable&connect_timeout=20"
            ))
            .env("PGOPTIONS", "-c client_min_messages=warning")
            .stdin(Stdio::piped())
            .stdout(output_writer.try_clone()?)
            .stderr(output_writer)
            .spawn()
            .context("run psql")?;
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let mut lines = BufReader::new(output).lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send(line))
        });
        Ok(Self { child, lines })
    }

    /// Runs a statement. A warning is an error too: PostgreSQL warns if a commit has stopped waiting for
    /// the synchronous replica.
    fn execute(&mut self, statement: &str, command_tag: &str) -> anyhow::Result<()> {
        writeln!(
            self.child.stdin.as_mut().context("no input")?,
            "{statement};"
        )?;
        let response = self
            .lines
            .recv_timeout(RESPONSE_TIMEOUT)
            .map_err(|_| anyhow!("no response"))?;
        ensure!(response == command_tag, "{response}");
        Ok(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

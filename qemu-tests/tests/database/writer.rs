//! A database client outside the cluster, which records each acknowledged commit.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use qemu_tests::{ContainerCluster, until};

/// The primary's address, from the MetalLB pool in the manual.
pub(crate) const ADDRESS: &str = "198.51.100.245";

const INSERT_INTERVAL: Duration = Duration::from_millis(500);

/// After this time without a response, the writer opens a new connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Writer {
    /// The IDs of all acknowledged rows.
    pub(crate) rows: BTreeSet<i64>,
    next_id: i64,
    connection: Option<Connection>,
    last_commit: Instant,
    longest_gap: Duration,
}

impl Writer {
    pub(crate) fn create_table(cluster: &ContainerCluster) -> anyhow::Result<Self> {
        until(300, "the table to be created", || {
            let statement = "CREATE TABLE IF NOT EXISTS rows (id bigint PRIMARY KEY)";
            Connection::open(cluster)?
                .execute(statement, "CREATE TABLE")
                .map(|()| true)
        })?;
        Ok(Self {
            rows: BTreeSet::new(),
            next_id: 0,
            connection: None,
            last_commit: Instant::now(),
            longest_gap: Duration::ZERO,
        })
    }

    /// Inserts rows during `work`, and then until an insert succeeds. Describes the longest time between two commits.
    pub(crate) fn write_during(
        &mut self,
        cluster: &ContainerCluster,
        work: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<String> {
        let started = Instant::now();
        (self.last_commit, self.longest_gap) = (started, Duration::ZERO);
        std::thread::scope(|scope| {
            let ((stop, stopped), writer) = (channel::<()>(), &mut *self);
            scope.spawn(move || {
                while stopped.recv_timeout(INSERT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    writer.insert(cluster);
                }
            });
            let worked = work();
            drop(stop);
            worked
        })?;
        until(600, "a commit after the step", || Ok(self.insert(cluster)))?;
        Ok(format!(
            "took {} s, longest write outage {:.1} s, {} acknowledged rows so far",
            started.elapsed().as_secs(),
            self.longest_gap.as_secs_f64(),
            self.rows.len()
        ))
    }

    /// Inserts a row, and returns whether the database acknowledged the commit.
    fn insert(&mut self, cluster: &ContainerCluster) -> bool {
        // An ID is never used again, because an insert that was not acknowledged may have been committed.
        self.next_id += 1;
        let connection = self
            .connection
            .take()
            .map_or_else(|| Connection::open(cluster), Ok);
        let inserted = connection.and_then(|mut connection| {
            connection.execute(
                &format!("INSERT INTO rows VALUES ({})", self.next_id),
                "INSERT 0 1",
            )?;
            Ok(connection)
        });
        let log =
            |error: &anyhow::Error| eprintln!("writer at {}: {error:#}", jiff::Timestamp::now());
        self.connection = inserted.inspect_err(log).ok();
        if self.connection.is_some() {
            self.rows.insert(self.next_id);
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
    fn open(cluster: &ContainerCluster) -> anyhow::Result<Self> {
        let (output, output_writer) = std::io::pipe()?;
        let child = cluster
            .in_network("psql")?
            .args(["--no-psqlrc", "--no-password"])
            .arg(format!(
                "postgresql://app@{ADDRESS}/app?sslmode=disable&connect_timeout=2"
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

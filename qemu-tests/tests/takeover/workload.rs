//! A StatefulSet that stores data, and a client on every Node that writes to it by a Service's name.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::{put, until};

use crate::scenario::Scenario;

/// The longest time for which a client's writes may fail outside a fault. An eviction of the store's
/// leader causes an election, and a write times out after five seconds.
const MAX_INTERRUPTION: Duration = Duration::from_secs(20);

/// The result of one write.
struct Report {
    at: Instant,
    node: String,
    client: String,
    /// The key, if the store has acknowledged the write.
    key: Option<String>,
}

pub struct Workload {
    incoming: Receiver<Report>,
    reports: Vec<Report>,
}

fn receive(mut stream: &TcpStream) -> anyhow::Result<Report> {
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let request = lines.next().context("no request")?;
    lines.find(String::is_empty);
    stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n")?;
    let words: Vec<_> = request.split([' ', '/']).collect();
    let [_, _, node, client, key, ..] = words[..] else {
        anyhow::bail!("unexpected request {request}");
    };
    if key == "failed" {
        eprintln!("a write on {node} has failed");
    }
    Ok(Report {
        at: Instant::now(),
        node: node.to_owned(),
        client: client.to_owned(),
        key: (key != "failed").then(|| key.to_owned()),
    })
}

impl Workload {
    pub fn start(test: &mut Scenario) -> anyhow::Result<()> {
        test.step("start the StatefulSet and its clients");
        put(&test.path("../store.yaml"), include_str!("store.yaml"))?;
        test.sh("kubectl create --validate=false -f ../store.yaml")?;
        test.wait_for_pods()?;
        test.sh(
            r#"kubectl patch configmap store -p '{"data":{"ETCD_INITIAL_CLUSTER_STATE":"existing"}}'"#,
        )?;
        let (listener, (sender, incoming)) = (TcpListener::bind("192.0.2.1:9000")?, channel());
        std::thread::spawn(move || {
            let streams = listener.incoming().flatten();
            let mut reports = streams.filter_map(|stream| receive(&stream).ok());
            reports.try_for_each(|report| sender.send(report))
        });
        test.workload = Some(Self {
            incoming,
            reports: Vec::new(),
        });
        test.wait_for_workload()
    }

    /// Waits until the client on each of these Nodes has had three successful writes in a row.
    pub fn wait_for_writes(&mut self, nodes: &[&str]) -> anyhow::Result<()> {
        let started = Instant::now();
        until(300, "every client to write", || {
            self.reports.extend(self.incoming.try_iter());
            for node in nodes {
                let recent = self.reports.iter().rev();
                let own = recent.filter(|report| report.node == *node && report.at > started);
                let written = own.take_while(|report| report.key.is_some()).count();
                ensure!(written >= 3, "the client on {node} cannot write");
            }
            Ok(true)
        })
    }

    /// Checks that no client was interrupted for long, and that each replica has every acknowledged write.
    pub fn check(test: &mut Scenario) -> anyhow::Result<()> {
        test.step("check the StatefulSet's data");
        test.wait_for_workload()?;
        let reports = test.workload.take().context("no workload")?.reports;
        let (mut last_success, mut longest) = (BTreeMap::new(), (Duration::ZERO, ""));
        for report in &reports {
            // A pod on a new Node can start before kube-proxy has written its rules.
            if let Some(since) = last_success.get(&report.client) {
                let gap = test.time_outside_faults(*since..report.at);
                longest = longest.max((gap, &report.node));
            }
            if report.key.is_some() {
                last_success.insert(&report.client, report.at);
            }
        }
        let keys: Vec<_> = reports.iter().flat_map(|report| &report.key).collect();
        let summary = format!(
            "{} of {} writes to the StatefulSet acknowledged; longest interruption outside \
             faults: {longest:.1?}",
            keys.len(),
            reports.len()
        );
        eprintln!("{summary}");
        test.check(keys.len() > 100 && longest.0 < MAX_INTERRUPTION, summary);
        // The old kube-proxy's rules outlive its pod, so only a new Service tests the new kube-proxy.
        test.sh("kubectl expose service store --name later")?;
        test.cluster.until_kubectl(
            "exec store-0 -- busybox timeout 5 busybox wget -qO- \
             http://later.default.svc.cluster.local.:2379/version",
        )?;
        for pod in ["store-0", "store-1", "store-2"] {
            let stored = test.sh(&format!(
                r#"kubectl exec {pod} -- busybox wget -qO- http://127.0.0.1:2379/v3/kv/range \
                   --post-data '{{"key":"AA==","range_end":"AA==","keys_only":true}}'"#
            ))?;
            let stored: std::collections::BTreeSet<_> = stored.split('"').collect();
            let lost = keys.iter().filter(|key| !stored.contains(key.as_str()));
            let lost = lost.count();
            test.check(lost == 0, format!("{pod} lacks {lost} acknowledged writes"));
        }
        Ok(())
    }
}

//! Runs the image's `etcd.service` on a real systemd, and starts and stops it with the planner's
//! actions.

mod real {
    use std::net::{IpAddr, Ipv4Addr};
    use std::path::Path;
    use std::time::Duration;

    use machine_config::{ConfigBundle, EtcdRunAs};
    use machine_plan::etcd::operation::{EtcdOperation, EtcdOperationKind};
    use machine_plan::facts::HostFacts;
    use machine_plan::health::probe::Probe;
    use machine_plan::reconcile::action::Action;
    use machine_plan::reconcile::desired::{DesiredState, ETCD_UNIT};
    use machine_plan::reconcile::observed::{ObservedState, ObservedUnit};
    use machine_plan::reconcile::stage::Stage;
    use machine_plan::reconcile::stages::plan_single_stage;
    use machine_plan::reconcile::verdict::Verdict;
    use machine_plan::render::files::{FileContent, RenderedFile};

    use crate::etcd::data::EtcdDataDir;
    use crate::files;
    use crate::host::systemd::tests::bench::Bench;
    use crate::testing::cluster;
    use crate::testing::control_plane::{Ports, arguments, etcd_program, reroot, write_pki};
    use crate::testing::{Scratch, within};

    const UNIT: &str = include_str!("../../../../machined/dist/etcd.service");

    /// Directives that the test removes. A user manager cannot always create a private view of the
    /// file system, and the test's manager has no other units to depend on.
    const OMITTED_DIRECTIVES: [&str; 10] = [
        "RequiresMountsFor=",
        "ProtectSystem=",
        "ReadWritePaths=",
        "ProtectHome=",
        "PrivateTmp=",
        "PrivateDevices=",
        "ProtectProc=",
        "ProtectKernel",
        "ProtectControlGroups=",
        "ProtectHostname=",
    ];

    /// How long a start may take on a busy test host, including the unit's restart delay.
    const START_TIMEOUT: Duration = Duration::from_secs(120);

    struct EtcdUnitFixture {
        bench: Bench,
        scratch: Scratch,
        ports: Ports,
        bundle: ConfigBundle,
        /// The same machine, configured to run etcd as a static pod.
        static_pod_bundle: ConfigBundle,
        address: IpAddr,
        inputs: Option<String>,
    }

    impl EtcdUnitFixture {
        async fn new() -> Self {
            let bench = Bench::real().await;
            let [_, _, high, low] = std::process::id().to_be_bytes();
            let address = IpAddr::from(Ipv4Addr::new(127, 86, high, low));
            let (_, [node, _]) = cluster::documents(&format!("{address}:6443"));
            let read = |text: &str| machine_config::parse_and_validate(text.as_bytes()).unwrap();
            let text = node.to_yaml_stream().expose().to_owned();
            let unit = "cluster:\n  etcd: { runAs: unit }\n";
            let unit = text.replacen("cluster:\n", unit, 1);
            let fixture = Self {
                bench,
                scratch: Scratch::new(),
                ports: Ports::free(),
                bundle: read(&unit),
                static_pod_bundle: read(&text),
                address,
                inputs: None,
            };
            let root = fixture.scratch.path();
            write_pki(root, &fixture.desired(), &fixture.bundle);
            let kept = UNIT.lines().filter(|line| {
                OMITTED_DIRECTIVES
                    .iter()
                    .all(|start| !line.starts_with(start))
            });
            let log = root.join("etcd.log").display().to_string();
            let unit = kept
                .map(|line| match line {
                    "[Unit]" => "[Unit]\nDefaultDependencies=no\n".to_owned(),
                    "[Service]" => {
                        format!(
                            "[Service]\nStandardOutput=append:{log}\nStandardError=append:{log}\n"
                        )
                    }
                    line => fixture.relocate(line) + "\n",
                })
                .collect::<String>();
            let path = format!(
                "Environment=PATH={}\nExecStart=",
                etcd_program().parent().unwrap().display()
            );
            fixture
                .bench
                .write_unit_file(ETCD_UNIT, &unit.replace("ExecStart=", &path));
            fixture
        }

        /// Rewrites the paths and ports in `text` to those of this test.
        fn relocate(&self, text: &str) -> String {
            let root = self.scratch.path();
            let text = text.replace("/etc/etcd/", &format!("{}/etc/etcd/", root.display()));
            self.ports.substitute(&reroot(root, &text))
        }

        fn desired(&self) -> DesiredState {
            desired(&self.bundle, self.address)
        }

        fn file(&self, file: &RenderedFile) -> RenderedFile {
            RenderedFile {
                path: self.relocate(&file.path),
                content: FileContent::Plain(self.relocate(file.content.expose()).into()),
                ..file.clone()
            }
        }

        fn data(&self) -> EtcdDataDir {
            EtcdDataDir::at_path(self.relocate("/var/lib/etcd"))
        }

        async fn unit(&self) -> ObservedUnit {
            match self.bench.systemd.unit_state(ETCD_UNIT).await {
                Probe::Seen(seen) => ObservedUnit {
                    inputs: self.inputs.clone(),
                    ..seen
                },
                other => panic!("{other:?}"),
            }
        }

        async fn observe(&self) -> ObservedState {
            let desired = self.desired();
            let wal = self.relocate("/var/lib/etcd/member/wal");
            // The written file has relocated paths. If it matches a desired file after relocation,
            // report the desired file's digest.
            let desired_files = desired.etcd.start.iter().chain(&desired.etcd.begun);
            let path = desired.etcd.start.as_ref().unwrap().path.clone();
            let there = files::probe_digest_and_mode(&self.relocate(&path));
            let seen = desired_files
                .filter(|file| {
                    there
                        .seen()
                        .is_some_and(|s| s.digest == self.file(file).digest())
                })
                .map(|file| {
                    let mode = there.seen().map_or(0, |seen| seen.mode);
                    let digest = file.digest();
                    Probe::Seen(machine_plan::reconcile::observed::ObservedFile { digest, mode })
                })
                .next();
            let mut observed = ObservedState::default();
            observed.etcd.data = files::has_wal_file(Path::new(&wal));
            observed.orders.bootstrap_ordered = true;
            observed.host.files = [(path, seen.unwrap_or(there))].into();
            observed.host.units = [(ETCD_UNIT.to_owned(), Probe::Seen(self.unit().await))].into();
            observed
        }

        /// Plans the etcd stage for `observed`, executes the actions, and returns their
        /// descriptions.
        async fn plan_and_execute(&mut self, observed: &ObservedState) -> Vec<String> {
            let verdict = plan_single_stage(Stage::Etcd, &self.desired(), observed, 0).unwrap();
            let Verdict::Act { actions } = verdict else {
                return vec![format!("{verdict:?}")];
            };
            for action in &actions {
                match action {
                    Action::WriteFile { file } => {
                        files::write_atomically(&self.file(file)).unwrap()
                    }
                    Action::RemoveFile { path } => {
                        files::remove_if_present(&self.relocate(path)).unwrap()
                    }
                    Action::RestartUnit { unit, inputs } => {
                        self.bench.systemd.restart(unit).await.unwrap();
                        self.inputs = Some(inputs.clone());
                    }
                    Action::StopUnit { unit } => {
                        self.bench.systemd.stop(unit).await.unwrap();
                        self.inputs = None;
                    }
                    other => panic!("{other}"),
                }
            }
            actions.iter().map(ToString::to_string).collect()
        }

        async fn wait_until_healthy(&self) {
            let metrics = self.relocate("127.0.0.1:2381").parse().unwrap();
            let serves = async {
                while crate::etcd::check_health(metrics).await != Probe::Seen(()) {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            };
            within(START_TIMEOUT, "etcd to become healthy", serves).await;
        }

        /// Returns the arguments of every process that uses this machine's data directory.
        fn running_arguments(&self) -> Vec<String> {
            let own = format!("--data-dir={}", self.relocate("/var/lib/etcd"));
            let processes = std::fs::read_dir("/proc").unwrap().flatten();
            let lines =
                processes.filter_map(|p| std::fs::read_to_string(p.path().join("cmdline")).ok());
            let args = lines.map(|line| {
                let line = line.trim_end_matches('\0').to_owned();
                line.split('\0').map(str::to_owned).collect::<Vec<_>>()
            });
            args.filter(|args| args.contains(&own))
                .flatten()
                .skip(1)
                .collect()
        }
    }

    fn desired(bundle: &ConfigBundle, address: IpAddr) -> DesiredState {
        let secrets = bundle.secrets.as_ref().unwrap();
        DesiredState::new(
            &bundle.config,
            secrets,
            &HostFacts::with_node_ip(address),
            None,
            None,
        )
    }

    #[tokio::test]
    async fn etcd_unit_uses_the_static_pod_flags_and_stops_before_data_is_discarded() {
        let mut fixture = EtcdUnitFixture::new().await;
        assert_eq!(fixture.bundle.config.etcd_run_as(), EtcdRunAs::Unit);
        let fresh = fixture.observe().await;
        let executed = fixture.plan_and_execute(&fresh).await;
        let started = ["write /etc/etcd/etcd.env", "restart etcd.service"];
        assert_eq!(executed, started);
        fixture.wait_until_healthy().await;
        let started = fixture.observe().await;
        assert_eq!(fixture.plan_and_execute(&started).await, ["Settled"]);

        let manifest = desired(&fixture.static_pod_bundle, fixture.address)
            .etcd
            .start
            .unwrap();
        let expected = arguments(&manifest).into_iter();
        let expected: Vec<_> = expected.map(|word| fixture.relocate(&word)).collect();
        assert!(expected.len() > 15, "{expected:?}");
        assert_eq!(fixture.running_arguments(), expected);

        // systemd restarts etcd automatically, with the same data.
        fixture.bench.crash(ETCD_UNIT).await;
        let again = async {
            while fixture.unit().await.restarts == 0 {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        within(START_TIMEOUT, "systemd to restart etcd", again).await;
        fixture.wait_until_healthy().await;

        let mut discard = fixture.observe().await;
        discard.orders.etcd = Probe::Seen(EtcdOperation {
            version: EtcdOperation::VERSION,
            id: "discard-7".to_owned(),
            by: "test".to_owned(),
            ordered_ms: 7,
            verb: EtcdOperationKind::Discard,
            boot: String::new(),
            force: false,
            done: false,
        });
        discard.orders.etcd_runs = fixture.data().probe_database_file_lock();
        assert_eq!(discard.orders.etcd_runs, Probe::Seen(()));
        let stopped = ["stop etcd.service", "remove /etc/etcd/etcd.env"];
        assert_eq!(fixture.plan_and_execute(&discard).await, stopped);
        assert_eq!(fixture.unit().await.active_state, "inactive");
        assert_eq!(fixture.data().probe_database_file_lock(), Probe::Absent);
        // Without its environment file, the unit cannot be started.
        let refused = fixture.bench.systemd.start(ETCD_UNIT).await.unwrap_err();
        assert!(
            refused.to_string().contains("cannot start etcd.service"),
            "{refused}"
        );
        assert_eq!(fixture.running_arguments(), Vec::<String>::new());
    }
}

//! Tests the commands against a control plane that has a chart. `PATH` has no `helm`.

use super::*;

const CHARTS: &str = "charts: {demo: {chart: ./missing}}\n";

fn payload() -> String {
    let body = serde_json::json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "login", "namespace": "default" } });
    let object = serde_json::json!({ "id": "Secret default/login", "body": body, "generated": {}, "hidden": [] });
    let content =
        serde_json::json!({ "namespace": "default", "objects": [object], "skipped_hooks": [] });
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(content.to_string().as_bytes()).unwrap();
    data_encoding::BASE64.encode(&encoder.finish().unwrap())
}

fn config(state: &str) -> String {
    format!(
        "apiVersion: machined/v1\nkind: MachineConfig\ncluster:\n  extraManifests:\n  - |\n    \
         # Record of Helm chart demo 1 {state} helm-chart-record:{}\n",
        payload()
    )
}

fn stdout(repo: &Repository, args: &str) -> String {
    let (code, out, err) =
        common::run_and_capture(common::at_home(repo.dir.path()).args(args.split(' ')));
    assert_eq!(code, 0, "{args}: {out}{err}");
    out
}

/// The active generation 2 has the chart. Generation 1 and `cp1.yaml` do not.
fn cluster_with_chart() -> (Repository, FakeState) {
    let repo = Repository::new();
    let state = FakeState {
        diff: config("present"),
        ..FakeState::default()
    };
    state.configs.lock().unwrap().insert(2, config("present"));
    let machine = repo.serve("cp1", FakeMode::Configured, state);
    let text = repo.read("cluster.yaml");
    let address = text.split('\'').nth(1).unwrap();
    stdout(
        &repo,
        &format!("context add home --secrets secrets.yaml -n cp1={address}"),
    );
    repo.write(
        "cp1.yaml",
        &stdout(&repo, "render cluster.yaml --machine-config cp1"),
    );
    (repo, machine)
}

#[test]
fn record_appears_in_no_output_and_no_support_archive() {
    let (repo, _) = cluster_with_chart();
    let check = |text: &str| {
        assert!(
            text.contains("demo 1 present <redacted>") && !text.contains(&payload()),
            "{text}"
        )
    };
    for args in [
        "config get",
        "config get -o json",
        "config diff",
        "config diff -n cp1 -f cp1.yaml",
        "apply-config -f cp1.yaml --dry-run",
        "apply-config -f cp1.yaml --allow-chart-changes -o json",
    ] {
        check(&stdout(&repo, args));
    }
    stdout(&repo, "support -f support.tar.gz");
    let file = std::fs::File::open(repo.dir.path().join("support.tar.gz")).unwrap();
    let mut archive = Vec::new();
    flate2::read::GzDecoder::new(file)
        .read_to_end(&mut archive)
        .unwrap();
    check(&String::from_utf8_lossy(&archive));
}

#[test]
fn deleting_or_overwriting_a_chart_needs_the_flag() {
    let (repo, machine) = cluster_with_chart();
    let rollback = "config rollback -n cp1 1";
    for args in [rollback, "apply-config -f cp1.yaml"] {
        repo.expect(args, 3, "delete the objects of chart demo");
        assert!(machine.documents.lock().unwrap().is_empty());
        stdout(&repo, &format!("{args} --allow-chart-changes"));
    }
    for (old, active, code, expected) in [
        (
            config("present"),
            config("released"),
            3,
            "released chart demo",
        ),
        (config("present"), String::new(), 3, "install chart demo"),
        (config("present"), config("present"), 0, "rolled back"),
        (config("released"), config("released"), 0, "rolled back"),
        (String::new(), config("released"), 0, "rolled back"),
    ] {
        *machine.configs.lock().unwrap() = [(1, old), (2, active)].into();
        repo.expect(rollback, code, expected);
    }
}

#[test]
fn stored_chart_needs_no_helm_and_survives_a_recovery_key_rotation() {
    let (repo, machine) = cluster_with_chart();
    repo.write("cluster.yaml", &(repo.read("cluster.yaml") + CHARTS));
    machine
        .redacts_chart_records
        .store(true, std::sync::atomic::Ordering::SeqCst);
    stdout(&repo, "rotate recovery-key .");
    repo.expect("diff", 3, "charts.demo");
    repo.expect("diff --use-stored-charts", 0, "using the stored chart");
    let sent = machine.documents.lock().unwrap().concat();
    assert!(String::from_utf8_lossy(&sent).contains(&payload()));
    machine.configs.lock().unwrap().clear();
    repo.expect("diff --use-stored-charts", 3, "record of chart demo");
}

#[test]
fn selecting_only_workers_needs_neither_helm_nor_a_record() {
    let (repo, machine) = cluster_with_chart();
    repo.serve("w1", FakeMode::Credential, FakeState::default());
    repo.write("cluster.yaml", &(repo.read("cluster.yaml") + CHARTS));
    repo.expect("diff -n w1", 0, "w1");
    machine.configs.lock().unwrap().clear();
    repo.expect("diff -n w1", 0, "w1");
    repo.expect(
        "diff -n w1 --regenerate-chart-secrets demo",
        2,
        "selects no control plane",
    );
}

/// Tests that need the real `helm`.
mod real {
    use std::net::TcpListener;
    use std::path::PathBuf;

    use super::*;

    /// Serves a directory to the user `ann` with the password `hidden`, and returns the URL.
    fn serve_with_password(root: PathBuf) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map(Result::unwrap) {
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                if !head.contains(&"Authorization: Basic YW5uOmhpZGRlbg==".to_owned()) {
                    stream
                        .write_all(b"HTTP/1.0 401 Unauthorized\r\n\r\n")
                        .unwrap();
                    continue;
                }
                let name = head[0].split([' ', '/']).nth(2).unwrap();
                stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").unwrap();
                stream
                    .write_all(&std::fs::read(root.join(name)).unwrap())
                    .unwrap();
            }
        });
        url
    }

    #[test]
    fn private_repository_gets_the_credentials_from_helm_repo_add() {
        let repo = Repository::new();
        let (home, path) = (repo.dir.path(), std::env::var("PATH").unwrap());
        let helm = |args: &[&str]| {
            let mut command = Command::new("helm");
            command.env_clear().env("HOME", home).env("PATH", &path);
            assert!(
                command
                    .args(args)
                    .current_dir(home)
                    .status()
                    .unwrap()
                    .success()
            );
        };
        let url = serve_with_password(home.to_owned());
        let chart =
            format!("charts: {{demo: {{chart: demo, repository: '{url}/', version: 1.0.0}}}}\n");
        let machine = "  cp1: {role: controlplane, address: 192.0.2.11}\n";
        repo.write("cluster.yaml", &format!("{CLUSTER}{machine}{chart}"));
        let validate = || {
            let mut command = common::at_home(home);
            common::run_and_capture(
                command
                    .env("PATH", &path)
                    .args(["validate", "cluster.yaml"]),
            )
        };
        let (code, _, error) = validate();
        assert!(code != 0 && error.contains("helm repo add"), "{error}");

        // The chart is published after Helm has cached the index.
        helm(&["repo", "index", "."]);
        helm(&[
            "repo",
            "add",
            "own",
            &url,
            "--username=ann",
            "--password=hidden",
        ]);
        helm(&[
            "package",
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/charts/demo"),
        ]);
        helm(&["repo", "index", "."]);
        let (code, _, error) = validate();
        assert_eq!(code, 0, "{error}");
    }
}

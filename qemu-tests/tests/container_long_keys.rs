//! Tests a rotation of the encryption key for Secrets on three running control planes. At every
//! step, each control plane can read what the others wrote, and the old key stays until no Secret
//! needs it.

use anyhow::ensure;
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn encryption_key_rotation_keeps_secrets_readable_on_all_control_planes() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrapped("container-keys", &ALL)?;
    cluster.until_settled(&ALL)?;
    check_secrets_readable_everywhere(&cluster, "before")?;
    for step in ["learned", "used"] {
        rotate(&cluster, &[])?;
        let result = apply(&cluster)?;
        ensure!(result.code == 0, "{}", result.stderr);
        cluster.until_settled(&ALL)?;
        check_secrets_readable_everywhere(&cluster, step)?;
    }

    // `--rewritten` is premature here: the Secrets have not been re-encrypted.
    rotate(&cluster, &["--rewritten"])?;
    let refused = apply(&cluster)?;
    let expected = [
        "Secrets are still encrypted with",
        "default/before",
        "replace -f -",
    ];
    let missing = expected
        .iter()
        .find(|text| !refused.stderr.contains(**text));
    ensure!(refused.code != 0 && missing.is_none(), "{}", refused.stderr);
    let all = kubectl(&cluster, &["get", "secrets", "-A", "-o", "json"])?;
    let file = cluster.home().join("all.json");
    qemu_tests::put(&file, &all)?;
    kubectl(&cluster, &["replace", "-f", &file.display().to_string()])?;
    let result = apply(&cluster)?;
    ensure!(result.code == 0, "{}", result.stderr);
    cluster.until_settled(&ALL)?;
    check_secrets_readable_everywhere(&cluster, "after")?;
    cluster.done();
    Ok(())
}

fn rotate(cluster: &Cluster, extra_args: &[&str]) -> anyhow::Result<()> {
    let folder = cluster.home().join("demo").display().to_string();
    let args = [&["rotate", "encryption-key", &folder], extra_args].concat();
    cluster.machinectl(&args, 30).map(drop)
}

fn apply(cluster: &Cluster) -> anyhow::Result<qemu_tests::CommandOutput> {
    let mut args = vec!["apply-config".to_owned(), "-n".to_owned()];
    let at = ALL.iter().map(|name| cluster.node_argument(name));
    args.push(at.collect::<Result<Vec<_>, _>>()?.join(","));
    for name in ALL {
        let file = cluster.home().join(format!("demo/{name}.yaml"));
        args.extend(["-f".to_owned(), file.display().to_string()]);
    }
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    cluster.machinectl_output(&args, 60)
}

fn kubectl(cluster: &Cluster, args: &[&str]) -> anyhow::Result<String> {
    let result = cluster.kubectl(args, &Deadline::new(60, "a response from the API server"))?;
    ensure!(
        result.code == 0,
        "kubectl {}: {}",
        args.join(" "),
        result.stderr
    );
    Ok(result.stdout)
}

/// Creates a Secret through each control plane, and checks that each can read all Secrets.
fn check_secrets_readable_everywhere(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let servers: Vec<_> = ALL
        .iter()
        .map(|name| {
            let at = cluster.node_argument(name)?;
            let ip = at.split('=').nth(1).unwrap_or_default().to_owned();
            Ok::<_, anyhow::Error>(format!("--server=https://{ip}:6443"))
        })
        .collect::<Result<_, _>>()?;
    for (index, server) in servers.iter().enumerate() {
        let name = match index {
            0 => name.to_owned(),
            _ => format!("{name}-{index}"),
        };
        let create = [
            "create",
            "secret",
            "generic",
            &name,
            "--from-literal=a=b",
            server,
        ];
        kubectl(cluster, &create)?;
    }
    for server in &servers {
        kubectl(cluster, &["get", "secrets", "-A", server])?;
    }
    Ok(())
}

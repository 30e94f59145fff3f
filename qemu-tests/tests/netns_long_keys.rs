//! Tests a rotation of the encryption key for Secrets on three running control planes. At every
//! step, each control plane can read what the others wrote, and the old key stays until no Secret
//! needs it.

use anyhow::ensure;
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn a_new_key_comes_to_all_before_the_old_one_goes() -> anyhow::Result<()> {
    let mut cluster = Cluster::together("netns-keys", DOUBLE, &ALL)?;
    settled(&mut cluster)?;
    all_read_all(&cluster, "before")?;
    for step in ["learned", "used"] {
        rotate(&cluster, &[])?;
        let ran = apply(&cluster)?;
        ensure!(ran.code == 0, "{}", ran.stderr);
        settled(&mut cluster)?;
        all_read_all(&cluster, step)?;
    }

    // `--rewritten` is premature here: the Secrets have not been re-encrypted.
    rotate(&cluster, &["--rewritten"])?;
    let refused = apply(&cluster)?;
    let words = [
        "Secrets are still encrypted with",
        "default/before",
        "replace -f -",
    ];
    let missing = words.iter().find(|word| !refused.stderr.contains(**word));
    ensure!(refused.code != 0 && missing.is_none(), "{}", refused.stderr);
    let all = kubectl(&cluster, &["get", "secrets", "-A", "-o", "json"])?;
    let file = cluster.home().join("all.json");
    qemu_tests::put(&file, &all)?;
    kubectl(&cluster, &["replace", "-f", &file.display().to_string()])?;
    let ran = apply(&cluster)?;
    ensure!(ran.code == 0, "{}", ran.stderr);
    settled(&mut cluster)?;
    all_read_all(&cluster, "after")?;
    cluster.done();
    Ok(())
}

fn rotate(cluster: &Cluster, more: &[&str]) -> anyhow::Result<()> {
    let folder = cluster.home().join("demo").display().to_string();
    let words = [&["rotate", "encryption-key", &folder], more].concat();
    cluster.machinectl(&words, 30).map(drop)
}

fn apply(cluster: &Cluster) -> anyhow::Result<qemu_tests::Ran> {
    let mut words = vec!["apply-config".to_owned(), "-n".to_owned()];
    let at = ALL.iter().map(|name| cluster.at(name));
    words.push(at.collect::<Result<Vec<_>, _>>()?.join(","));
    for name in ALL {
        let file = cluster.home().join(format!("demo/{name}.yaml"));
        words.extend(["-f".to_owned(), file.display().to_string()]);
    }
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    cluster.machinectl_ends(&words, 60)
}

fn settled(cluster: &mut Cluster) -> anyhow::Result<()> {
    for name in ALL {
        let at = cluster.at(name)?;
        let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
        cluster.machinectl(&settled, 300)?;
    }
    Ok(())
}

fn kubectl(cluster: &Cluster, words: &[&str]) -> anyhow::Result<String> {
    let ran = cluster.kubectl(words, &Deadline::new(60, "a response from the API server"))?;
    ensure!(ran.code == 0, "kubectl {}: {}", words.join(" "), ran.stderr);
    Ok(ran.stdout)
}

/// Creates a Secret through each control plane, and checks that each can read all Secrets.
fn all_read_all(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let servers: Vec<_> = ALL
        .iter()
        .map(|name| {
            let at = cluster.at(name)?;
            let ip = at.split('=').nth(1).unwrap_or_default().to_owned();
            Ok::<_, anyhow::Error>(format!("--server=https://{ip}:6443"))
        })
        .collect::<Result<_, _>>()?;
    for (place, server) in servers.iter().enumerate() {
        let name = match place {
            0 => name.to_owned(),
            _ => format!("{name}-{place}"),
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

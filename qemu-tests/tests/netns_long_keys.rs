//! The key of Kubernetes Secrets is replaced while three control planes serve: at every step each of them reads what any other has
//! written, and the old key stays until nothing needs it.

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

    // Said too early: nothing was written anew.
    rotate(&cluster, &["--rewritten"])?;
    let refused = apply(&cluster)?;
    let words = [
        "Secrets are still written with",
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
    let ran = cluster.kubectl(words, &Deadline::new(60, "an answer of the API"))?;
    ensure!(ran.code == 0, "kubectl {}: {}", words.join(" "), ran.stderr);
    Ok(ran.stdout)
}

/// Each control plane writes one, and reads those of all.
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

//! Builds releases for namespace machines. They are signed like real releases, but contain dummy
//! parts that are never booted.

use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::cluster::Cluster;
use crate::command::run;
use crate::put;

/// A script that creates `$1.release` in the current directory, signed with `$2.key`. `$3` holds
/// extra manifest fields.
const RELEASE: &str = r#"
set -eu
mkdir "$1"
head -c 3000000 /dev/urandom >"$1/usr"
echo "$1" >"$1/kernel.efi"
part() { printf '{"name":"%s","bytes":%s,"sha256":"%s","to":%s}' "$2" "$(stat -c %s "$1/$2")" "$(sha256sum <"$1/$2" | cut -d' ' -f1)" "$3"; }
id=8484680c-9521-48c6-9c11-b0720656f69e
cat >"$1/manifest.json" <<END
{"format": 1, "product": "machined", "architecture": "x86-64", "version": "$1", "kubernetes": "$KUBERNETES_VERSION", ${3:-}
 "etcd": "v$(etcd --version | sed -n 's/^etcd Version: //p')", "start": {"image": "EFI/a.efi", "arguments": ""},
 "parts": [$(part "$1" usr "{\"partition\": {\"type\": \"$id\", \"name\": \"usr\", \"id\": \"$id\"}}"), $(part "$1" kernel.efi '{"file": "EFI/a.efi"}')]}
END
[ -e "$2.key" ] || openssl genpkey -algorithm ed25519 -out "$2.key"
openssl pkeyutl -sign -rawin -inkey "$2.key" -in "$1/manifest.json" -out "$1/manifest.sig"
tar -C "$1" --format=ustar -cf "$1.release" manifest.json manifest.sig usr kernel.efi
"#;

/// A script that creates version `$2` of the extension `$1` for level `$3`, as `$1-$2.extension`.
const EXTENSION: &str = r#"
set -eu
mkdir "$1-$2"
cd "$1-$2"
head -c 3000000 /dev/urandom >image
sum=$(sha256sum <image | cut -d' ' -f1)
cat >manifest.json <<END
{"format": 1, "product": "machined-extension", "architecture": "x86-64", "name": "$1", "version": "$2", "level": "$3",
 "image": {"bytes": 3000000, "sha256": "$sum", "hashOffset": 4096, "rootHash": "$sum"}}
END
openssl pkeyutl -sign -rawin -inkey ../owner.key -in manifest.json -out manifest.sig
tar --format=ustar -cf "../$1-$2.extension" manifest.json manifest.sig image
"#;

impl Cluster {
    /// Builds an extension that the key `owner` has signed, beside the releases. Returns its path.
    pub fn extension(&self, name: &str, version: &str, level: &str) -> anyhow::Result<String> {
        self.shell(EXTENSION, &[name, version, level])?;
        Ok(format!(
            "{}/{name}-{version}.extension",
            self.home().display()
        ))
    }

    /// Sets the extension level that an OS version reports on these machines.
    pub fn set_extension_level(
        &self,
        names: &[&str],
        version: &str,
        level: &str,
    ) -> anyhow::Result<()> {
        names.iter().try_for_each(|name| {
            let file = self
                .home()
                .join(name)
                .join(format!("disk/slots/has-{version}"));
            put(&file, &format!("SYSEXT_LEVEL={level}\n"))
        })
    }

    /// Builds a release whose extensions have this level, and returns its path.
    pub fn release_with_level(&self, version: &str, level: &str) -> anyhow::Result<String> {
        self.shell(
            RELEASE,
            &[
                version,
                "owner",
                &format!(r#""extensionLevel": "{level}","#),
            ],
        )?;
        Ok(format!("{}/{version}.release", self.home().display()))
    }

    /// Gives these machines A/B slots with version 1.0.0 running, and makes the configs trust the
    /// release key `owner`. Call this before powering them on.
    pub fn with_slots(&self, names: &[&str]) -> anyhow::Result<()> {
        let key = self.shell(
            "openssl genpkey -algorithm ed25519 -out owner.key && openssl pkey -in owner.key \
             -pubout",
            &[],
        )?;
        self.add_to_configs(
            "machine",
            &format!("  releaseKeys: [{}]\n", Value::from(key)),
        )?;
        for name in names {
            std::fs::create_dir_all(self.home().join(name).join("disk/slots"))?;
            put(&self.home().join(name).join("disk/slots/running"), "1.0.0")?;
        }
        Ok(())
    }

    /// Makes version 1.0.0 on these machines contain only the last of the older minor versions in
    /// `kubernetes` and in `etcd`, and pins their configs to that Kubernetes version. Returns the path
    /// of a release 1.1.0 that contains all of these and the newest versions. Call this after
    /// [`Cluster::with_slots`].
    pub fn with_old_minors(
        &self,
        names: &[&str],
        kubernetes: &[&str],
        etcd: &[&str],
    ) -> anyhow::Result<String> {
        let version = |minor: &&str| {
            let file = self.programs.kubernetes.join(minor).join("VERSION");
            std::fs::read_to_string(file)
                .map(|text| text.trim().to_owned())
                .with_context(|| {
                    format!("the binaries for {minor} are missing: run the tests with `just`")
                })
        };
        let versions = |minors: &[&str]| minors.iter().map(version).collect::<Result<Vec<_>, _>>();
        let pinned = kubernetes.last().context("no older Kubernetes version")?;
        let (kubernetes, etcd) = (versions(kubernetes)?, versions(etcd)?);
        let (newest, newest_etcd) = (std::env::var("KUBERNETES_VERSION")?, "v3.7.0");
        for name in names {
            let oldest_etcd = etcd.last().map_or(newest_etcd, String::as_str);
            self.set_bundled_versions(name, "1.0.0", &version(pinned)?, oldest_etcd)?;
            self.set_bundled_versions(
                name,
                "1.1.0",
                &format!("{newest} {}", kubernetes.join(" ")),
                format!("{newest_etcd} {}", etcd.join(" ")).trim_end(),
            )?;
            self.edit_config(
                name,
                &format!("kubernetesVersion: {newest}"),
                &format!("kubernetesVersion: {pinned}"),
            )?;
        }
        let (kubernetes, etcd) = (Value::from(kubernetes), Value::from(etcd));
        let older = format!(r#""olderKubernetes": {kubernetes}, "olderEtcd": {etcd},"#);
        self.shell(RELEASE, &["1.1.0", "owner", &older])?;
        Ok(format!("{}/1.1.0.release", self.home().display()))
    }

    /// Sets the Kubernetes and etcd versions that an OS version reports on a machine, newest first.
    pub fn set_bundled_versions(
        &self,
        name: &str,
        version: &str,
        kubernetes: &str,
        etcd: &str,
    ) -> anyhow::Result<()> {
        let file = self
            .home()
            .join(name)
            .join(format!("disk/slots/has-{version}"));
        put(
            &file,
            &format!("MACHINED_KUBERNETES={kubernetes}\nMACHINED_ETCD={etcd}\n"),
        )
    }

    /// Makes the binary at this image path fail at once on a machine. An empty path restores all
    /// binaries.
    pub fn set_failing_binary(&self, name: &str, program: &str) -> anyhow::Result<()> {
        put(&self.home().join(name).join("disk/slots/fails"), program)
    }

    /// Sets whether the machine can boot another version.
    pub fn set_other_version_boots(&self, name: &str, boots: bool) -> anyhow::Result<()> {
        let broken = self.home().join(name).join("disk/slots/broken");
        if boots {
            Ok(std::fs::remove_file(broken)?)
        } else {
            put(&broken, "")
        }
    }

    /// Builds a release that is signed with the named key, and returns its path.
    pub fn release(&self, version: &str, key: &str) -> anyhow::Result<String> {
        self.shell(RELEASE, &[version, key])?;
        Ok(format!("{}/{version}.release", self.home().display()))
    }

    /// Returns whether a control plane has cached a release for the other machines.
    pub fn has_cached_release(&self, name: &str) -> bool {
        self.home()
            .join(name)
            .join("disk/lib/machined/rollout/manifest.json")
            .exists()
    }

    /// Waits until `rollout status` from any control plane contains `expected`, and returns the
    /// full output.
    pub fn until_rollout(&mut self, expected: &str, seconds: u64) -> anyhow::Result<String> {
        let mut stdout = String::new();
        self.until(
            seconds,
            &format!("the rollout status to contain {expected:?}"),
            |this, deadline| {
                let output = this.machinectl_quietly(
                    &["rollout", "status", "--request-timeout", "3s"],
                    deadline,
                )?;
                stdout = output.stdout;
                let last = stdout.lines().find(|line| line.starts_with("rollout of"));
                ensure!(
                    stdout.contains(expected),
                    "{}",
                    last.unwrap_or(&output.stderr)
                );
                Ok(())
            },
        )?;
        eprintln!("{stdout}");
        Ok(stdout)
    }

    /// Retries kubectl with these space-separated arguments until it succeeds, and returns its
    /// output.
    pub fn until_kubectl(&mut self, args: &str) -> anyhow::Result<String> {
        let mut stdout = String::new();
        self.until(120, args, |this, deadline| {
            let output = this.kubectl(&args.split(' ').collect::<Vec<_>>(), deadline)?;
            stdout = output.stdout;
            ensure!(output.code == 0, "{}", output.stderr);
            Ok(())
        })?;
        Ok(stdout)
    }

    fn shell(&self, script: &str, args: &[&str]) -> anyhow::Result<String> {
        let (home, file) = (
            self.home().display().to_string(),
            self.home().join("script"),
        );
        put(&file, script)?;
        let output = run(
            Path::new("env"),
            &[&["-C", &home, "sh", "script"], args].concat(),
            &[],
            60,
        )?;
        ensure!(output.code == 0, "{}", output.stderr);
        Ok(output.stdout)
    }
}

//! Builds releases that are signed like real releases, but contain dummy parts that cannot boot.

use std::path::Path;

use anyhow::ensure;
use serde_json::Value;

use super::cluster::Cluster;
use crate::command::run;
use crate::put;

/// A script that creates `$1.release` in the current directory, signed with `$2.key`.
const RELEASE: &str = r#"
set -eu
mkdir "$1"
head -c 3000000 /dev/urandom >"$1/usr"
echo "$1" >"$1/kernel.efi"
part() { printf '{"name":"%s","bytes":%s,"sha256":"%s","to":%s}' "$2" "$(stat -c %s "$1/$2")" "$(sha256sum <"$1/$2" | cut -d' ' -f1)" "$3"; }
id=8484680c-9521-48c6-9c11-b0720656f69e
cat >"$1/manifest.json" <<END
{"format": 1, "product": "machined", "architecture": "x86-64", "version": "$1", "kubernetes": "$KUBERNETES_VERSION",
 "etcd": "v$(etcd --version | sed -n 's/^etcd Version: //p')", "start": {"image": "EFI/a.efi", "arguments": ""},
 "parts": [$(part "$1" usr "{\"partition\": {\"type\": \"$id\", \"name\": \"usr\", \"id\": \"$id\"}}"), $(part "$1" kernel.efi '{"file": "EFI/a.efi"}')]}
END
[ -e "$2.key" ] || openssl genpkey -algorithm ed25519 -out "$2.key"
openssl pkeyutl -sign -rawin -inkey "$2.key" -in "$1/manifest.json" -out "$1/manifest.sig"
tar -C "$1" --format=ustar -cf "$1.release" manifest.json manifest.sig usr kernel.efi
"#;

impl Cluster {
    /// Makes the configs trust the release key `owner`. Call this before the configs are applied.
    pub fn trust_release_key(&self) -> anyhow::Result<()> {
        let key = self.shell(
            "openssl genpkey -algorithm ed25519 -out owner.key && openssl pkey -in owner.key \
             -pubout",
            &[],
        )?;
        self.add_to_configs(
            "machine",
            &format!("  releaseKeys: [{}]\n", Value::from(key)),
        )
    }

    /// Builds a dummy release that is signed with the named key, and returns its path.
    pub fn release(&self, version: &str, key: &str) -> anyhow::Result<String> {
        self.shell(RELEASE, &[version, key])?;
        Ok(format!("{}/{version}.release", self.home().display()))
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

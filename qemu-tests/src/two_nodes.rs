//! Sets up a control plane and a worker on a shared network. The two may run different images.

use std::path::{Path, PathBuf};

use anyhow::ensure;

use crate::{Lan, Spec, gen_config_to_boot, gen_enrolment, put};

/// The configs and VM specs of the control plane `cp1` and the worker `w1`. Both run workloads.
pub struct TwoNodes {
    /// The directory with the machine configs and the cluster's secrets.
    pub documents: PathBuf,
    /// The spec of `cp1`, which includes its enrolment bundle.
    pub control_plane: Spec,
    /// The spec of `w1`, which includes its enrolment bundle.
    pub worker: Spec,
}

impl TwoNodes {
    /// The addresses of `cp1` and `w1` on the shared network.
    pub const ADDRESSES: [&str; 2] = ["10.5.0.11", "10.5.0.12"];

    /// Generates the configs in `home`. `settings` has more lines for the `machine` section of both.
    pub fn generate(home: &Path, settings: &str) -> anyhow::Result<Self> {
        let [first, second] = Self::ADDRESSES;
        let words = format!(
            "--name demo --endpoint {first}:6443 --control-planes cp1 --workers w1 \
             --cert-sans 127.0.0.1 --node-subnets 10.5.0.0/24 \
             --allow-scheduling-on-control-planes"
        );
        let words: Vec<_> = words.split_whitespace().collect();
        let documents = gen_config_to_boot(home, "demo", &words)?;
        let lan = Lan::new()?;
        let spec = |name: &str, address: &str| {
            let anchor = gen_enrolment(home, &documents, name)?;
            let spec = Spec {
                name: name.to_owned(),
                credentials: vec![("machined.enrolment".to_owned(), anchor)],
                lan: Some(lan.clone()),
                ..Spec::default()
            };
            let config = documents.join(format!("{name}.yaml"));
            configure_network(&config, &spec, address, settings)?;
            anyhow::Ok(spec)
        };
        Ok(Self {
            control_plane: spec("cp1", first)?,
            worker: spec("w1", second)?,
            documents,
        })
    }
}

/// Adds the network between the two machines to a config. QEMU is configured so that the default
/// route leads nowhere. The route is still needed: without it, the API server cannot connect to a
/// Service address, and so cannot reach webhooks.
fn configure_network(
    config: &Path,
    spec: &Spec,
    address: &str,
    settings: &str,
) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(config)?;
    let machine = format!(
        "machine:
{settings}  network:
    interfaces:
      - {{hardwareAddress: \"{}\", addresses: [{address}/24]}}
      - {{name: \"en*\", dhcp: true, routes: [{{to: default, via: 10.0.2.2}}]}}
",
        spec.mac()
    );
    let wired = text.replacen("machine:\n", &machine, 1);
    ensure!(
        wired != text,
        "the generated config does not have the expected layout"
    );
    put(config, &wired)
}

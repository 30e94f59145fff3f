//! Runs the real agent on container machines, which get their DMI fields as credentials. The agent in a
//! container machine has no vendor addresses, so it can query only the mock.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::netns::clock::Clock;
use qemu_tests::netns::{Net, Node};
use qemu_tests::{TestDir, gen_config, gen_enrolment, machinectl, until};

use crate::mock::{Availability, Mock};
use crate::network::{GUEST_NAME, isolated};
use crate::platform::{Dmi, HYPER_V, Platform};
use crate::process::sh;

#[test]
fn agent_enrols_from_user_data_on_every_platform() -> anyhow::Result<()> {
    with_cloud("enrol", |cloud| {
        for instance in cloud.launch_all(Some(&cloud.bundle()?), Availability::Up)? {
            cloud.enrol(&instance)?;
        }
        Ok(())
    })
}

#[test]
fn user_data_may_be_compressed_and_encoded() -> anyhow::Result<()> {
    with_cloud("encoded", |cloud| {
        let bundle = String::from_utf8(cloud.bundle()?)?;
        let encoded = cloud.home.join("encoded").display().to_string();
        for (platform, filter) in [
            (Platform::Aws, "gzip"),
            (Platform::Azure, "gzip"),
            (Platform::Gcp, "base64"),
            (Platform::Hetzner, "gzip | base64"),
        ] {
            sh(
                &format!(r#"printf %s "$1" | {filter} >"$2""#),
                &[&bundle, &encoded],
            )?;
            let mock = Mock::start(platform, Some(&std::fs::read(&encoded)?), cloud.home)?;
            cloud.enrol(&cloud.launch(platform, mock, platform.dmi(), None)?)?;
        }
        Ok(())
    })
}

#[test]
fn only_a_detected_or_named_platform_is_queried() -> anyhow::Result<()> {
    with_cloud("detection", |cloud| {
        let bundle = cloud.bundle()?;
        let launch = |platform, dmi, credential| {
            cloud.launch(
                platform,
                Mock::start(platform, Some(&bundle), cloud.home)?,
                dmi,
                credential,
            )
        };
        let unknown = launch(Platform::Azure, HYPER_V, None)?;
        let disabled = launch(Platform::Hetzner, Platform::Hetzner.dmi(), Some("none"))?;
        cloud.enrol(&launch(Platform::Gcp, HYPER_V, Some("gcp"))?)?;
        std::thread::sleep(Duration::from_secs(5));
        assert_eq!(unknown.mock.connections(), 0);
        assert_eq!(disabled.mock.connections(), 0);
        Ok(())
    })
}

#[test]
fn missing_user_data_is_reported_once() -> anyhow::Result<()> {
    with_cloud("missing", |cloud| {
        cloud.ensure_refused(None, "the instance has no user data")
    })
}

#[test]
fn empty_user_data_is_reported_once() -> anyhow::Result<()> {
    with_cloud("empty", |cloud| cloud.ensure_refused(Some(b""), EMPTY))
}

#[test]
fn oversized_user_data_is_reported_once() -> anyhow::Result<()> {
    with_cloud("oversized", |cloud| {
        cloud.ensure_refused(
            Some(&vec![b'#'; 200 << 10]),
            "the user data is larger than 64 KiB",
        )
    })
}

#[test]
fn cloud_config_is_reported_once() -> anyhow::Result<()> {
    with_cloud("cloud-config", |cloud| {
        cloud.ensure_refused(
            Some(b"#cloud-config\npackages: [curl]\n"),
            "the user data is in cloud-init format",
        )
    })
}

#[test]
fn control_plane_config_is_refused_for_its_ca_keys() -> anyhow::Result<()> {
    with_cloud("ca-key", |cloud| {
        let config = std::fs::read(cloud.home.join("demo/cp1.yaml"))?;
        cloud.ensure_refused(Some(&config), "contains a CA key")
    })
}

#[test]
fn throttling_is_reported_once_and_retried() -> anyhow::Result<()> {
    with_cloud("throttled", |cloud| {
        cloud.ensure_recovery(Availability::Throttled, "is throttling requests")
    })
}

#[test]
fn late_service_is_reported_once_and_retried() -> anyhow::Result<()> {
    with_cloud("late", |cloud| {
        cloud.ensure_recovery(Availability::Unresponsive, "is not responding")
    })
}

const EMPTY: &str = "the user data is empty";

/// Parts of the console messages about progress, and about Azure's separate readiness report.
const PROGRESS_MESSAGES: [&str; 3] = [
    ": instance ",
    "using the enrolment bundle",
    "the VM as ready",
];

/// A network with room for one machine per platform, and a cluster's configs in `demo`.
struct Cloud<'a> {
    home: &'a Path,
}

struct Instance {
    platform: Platform,
    node: Node,
    mock: Mock,
}

fn with_cloud(
    name: &str,
    test: impl FnOnce(&Cloud<'_>) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    let (test_dir, _net) = (TestDir::new(&format!("cloud-{name}"))?, Net::new()?);
    let home = test_dir.path();
    let args = [
        "--name=demo",
        "--endpoint=192.0.2.10:6443",
        "--control-planes=cp1",
        "--workers",
        GUEST_NAME,
    ];
    gen_config(home, "demo", &args)?;
    isolated(|| test(&Cloud { home }))?;
    test_dir.done();
    Ok(())
}

impl Cloud<'_> {
    /// Checks that every platform reports the user data once, although the agent keeps requesting it.
    fn ensure_refused(&self, user_data: Option<&[u8]>, message: &str) -> anyhow::Result<()> {
        for instance in self.launch_all(user_data, Availability::Up)? {
            // Azure returns an empty string for missing user data.
            let looks_empty = instance.platform == Platform::Azure && user_data.is_none();
            until(60, "three requests for the user data", || {
                Ok(instance.mock.responses_to("/user") >= 3)
            })?;
            self.ensure_only_problem(&instance, if looks_empty { EMPTY } else { message })?;
            ensure!(
                self.console_lines(&instance.node, "using the enrolment bundle")?
                    .is_empty()
            );
        }
        Ok(())
    }

    /// Checks that every platform reports an outage once, and enrols after the outage.
    fn ensure_recovery(&self, outage: Availability, message: &str) -> anyhow::Result<()> {
        let instances = self.launch_all(Some(&self.bundle()?), outage)?;
        let mut reported_at = Vec::new();
        for Instance { node, mock, .. } in &instances {
            node.console(message, 90)?;
            reported_at.push(mock.connections());
        }
        for (Instance { mock, .. }, before) in instances.iter().zip(reported_at) {
            until(90, "a retry", || Ok(mock.connections() > before))?;
            mock.set_availability(Availability::Up);
        }
        for instance in instances {
            self.enrol(&instance)?;
            self.ensure_only_problem(&instance, message)?;
        }
        Ok(())
    }

    fn ensure_only_problem(&self, instance: &Instance, message: &str) -> anyhow::Result<()> {
        let name = instance.platform.name();
        let mut lines = self.console_lines(&instance.node, &format!("machined: {name}: "))?;
        lines.retain(|line| !PROGRESS_MESSAGES.iter().any(|text| line.contains(text)));
        eprintln!("{}", lines.join("\n"));
        ensure!(
            matches!(&lines[..], [line] if line.contains(message)),
            "{name}: expected one message with {message:?}, but got {lines:#?}"
        );
        instance.mock.ensure_no_request_was_rejected()
    }

    /// Sends a config without an enrolment code, which works only if the agent uses the bundle.
    fn enrol(&self, instance: &Instance) -> anyhow::Result<()> {
        let Instance {
            platform,
            node,
            mock,
        } = instance;
        platform.check_console(|text| node.console(text, 90))?;
        let target = format!("{GUEST_NAME}={}", node.address);
        let config = format!("{}/demo/{GUEST_NAME}.yaml", self.home.display());
        machinectl(
            self.home,
            &["apply-config", "-n", &target, "-f", &config],
            60,
        )?;
        node.console("with config generation 1", 60)?;
        mock.ensure_no_request_was_rejected()
    }

    fn launch_all(
        &self,
        user_data: Option<&[u8]>,
        availability: Availability,
    ) -> anyhow::Result<Vec<Instance>> {
        let launch = |platform: Platform| {
            let mock = Mock::start(platform, user_data, self.home)?;
            mock.set_availability(availability);
            self.launch(platform, mock, platform.dmi(), None)
        };
        Platform::ALL.into_iter().map(launch).collect()
    }

    /// Starts a machine without an enrolment bundle. `named` is the `machined.platform` credential.
    fn launch(
        &self,
        platform: Platform,
        mock: Mock,
        dmi: Dmi,
        named: Option<&str>,
    ) -> anyhow::Result<Instance> {
        let address = format!("192.0.2.{}", 11 + platform as u8);
        let mut node = Node::new(self.home, platform.name(), &address)?;
        node.add_credential("machined.metadata_url", &mock.url());
        if let Some(name) = named {
            node.add_credential("machined.platform", name);
        }
        let fields = dmi.iter();
        let fields = fields.map(|((file, _), value)| format!("\nSetCredential={file}:{value}"));
        let fields: String = fields.collect();
        node.set_agent_drop_in(&format!("Environment=MACHINED_DMI_DIR=%d{fields}"));
        node.power_on(&Clock::default())?;
        node.console("machined: maintenance", 60)?;
        Ok(Instance {
            platform,
            node,
            mock,
        })
    }

    fn bundle(&self) -> anyhow::Result<Vec<u8>> {
        gen_enrolment(self.home, &self.home.join("demo"), GUEST_NAME)
    }

    fn console_lines(&self, node: &Node, text: &str) -> anyhow::Result<Vec<String>> {
        let log = std::fs::read_to_string(self.home.join(&node.name).join("console.log"))
            .context("read the console log")?;
        Ok(log
            .lines()
            .filter(|line| line.contains(text))
            .map(str::to_owned)
            .collect())
    }
}

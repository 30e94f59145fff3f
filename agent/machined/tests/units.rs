//! How much each unit is kept from, in the judgement of systemd itself.

#![allow(clippy::unwrap_used, reason = "a test says what fails by failing")]

/// What `systemd-analyze security` says at most, of 10. A unit that is new, or opens up, fails here until somebody says why it has to.
const BOUNDS: [(&str, f32); 30] = [
    // They start containers, or fill what those use.
    ("containerd.service", 9.4),
    ("kubelet.service", 9.4),
    ("machined-embedded-image.service", 9.4),
    ("systemd-repart.service", 9.4),
    ("iscsid.service", 8.4),
    // They have disks, devices and mounts in their hands.
    ("machined-cpu-drivers.service", 8.4),
    ("machined-devices.service", 8.4),
    ("machined-kernel-arguments.service", 8.7),
    ("machined-places.service", 9.5),
    ("machined-release@.service", 8.7),
    ("machined-reset@.service", 8.4),
    ("machined-wipe.service", 8.4),
    ("machined-swap.service", 8.4),
    ("machined-trial.service", 8.7),
    ("machined-volumes.service", 8.4),
    ("machined-watchdog.service", 8.4),
    // They freeze and thaw every file system, so they see all mounts as they are.
    ("qemu-guest-agent.service", 6.1),
    ("machined-thaw.service", 5.9),
    // kube-proxy itself, with the rights for its rules.
    ("machined-proxy-cleanup.service", 5.2),
    ("machined.service", 3.6),
    ("keepalived.service", 3.0),
    ("machined-no-state.service", 2.8),
    ("machined-syslog.service", 2.4),
    ("machined-readyz.service", 2.3),
    ("etcd.service", 2.0),
    ("haproxy.service", 2.0),
    ("machined-etcd-backup.service", 2.0),
    ("machined-etcd-send.service", 2.0),
    ("machined-firewall.service", 1.9),
    ("machined-etcd-restore.service", 1.4),
];

#[test]
fn the_threat_model_has_a_reason_for_each_capability_of_the_agent() {
    let named = |text: &'static str| -> std::collections::BTreeSet<_> {
        let words = text.split(['`', ' ', '=', '\n']);
        words.filter(|word| word.starts_with("CAP_")).collect()
    };
    let given = named(include_str!("../dist/machined.service"));
    assert!(!given.is_empty(), "a unit that names none has all");
    assert_eq!(named(include_str!("../../../docs/threat-model.md")), given);
}

mod exposure {
    /// With the machine's own `systemd-analyze`.
    mod real {
        use std::collections::BTreeSet;
        use std::path::Path;
        use std::process::Command;

        use super::super::BOUNDS;

        #[test]
        fn no_unit_may_more_than_is_said_here() {
            let agent = Path::new(env!("CARGO_MANIFEST_DIR"));
            let folders = ["dist", "../../image/tree/usr/lib/systemd/system"];
            let folders = folders.map(|folder| agent.join(folder));
            let there = folders
                .iter()
                .flat_map(|folder| std::fs::read_dir(folder).unwrap());
            let there = there.map(|file| file.unwrap().file_name().into_string().unwrap());
            let there: BTreeSet<_> = there.filter(|name| name.ends_with(".service")).collect();
            let known: BTreeSet<_> = BOUNDS.iter().map(|(name, _)| (*name).to_owned()).collect();
            assert_eq!(there, known);
            for (name, most) in BOUNDS {
                let mut command = Command::new("systemd-analyze");
                command.args(["security", "--offline=true", "--no-pager"]);
                let mut files = folders.iter().map(|folder| folder.join(name));
                let file = files.find(|file| file.exists()).unwrap();
                let said = command.arg(file).output().unwrap();
                let text = String::from_utf8_lossy(&said.stdout);
                let level = text.rsplit_once("Overall exposure level for ").unwrap().1;
                let level = level.split_whitespace().nth(1).unwrap();
                let level: f32 = level.parse().unwrap();
                assert!(level <= most, "{name}: {level}, more than {most}\n{text}");
            }
        }
    }
}

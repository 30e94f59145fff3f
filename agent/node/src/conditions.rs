//! What is wrong, by words that people and programs match on.
//!
//! The words are a promise: docs/operations/conditions.md lists them all, with
//! what each means and what to do, and a test compares the two.

use crate::host::journal::clipped;

/// The longest text of a condition on the console, in characters.
const CONSOLE: usize = 300;

/// Everything that can be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A file system has no room left, or hardly any.
    DiskFull,
    /// A file system refuses writes: the kernel found it damaged.
    DiskReadOnly,
    /// Files of the ledger are there and cannot be used.
    StateUnreadable,
    /// The ledger cannot be written, for another reason than room.
    StateUnwritable,
    /// The clock cannot be right.
    ClockWrong,
    /// A unit ends again and again.
    UnitCrashLoop,
    /// A static pod's container ends again and again.
    PodCrashLoop,
    /// The machine API cannot listen.
    PortInUse,
    /// systemd cannot be asked.
    BusAway,
    /// etcd should serve here and does not.
    EtcdDown,
    /// etcd's database is full, or will be.
    EtcdFull,
    /// etcd's disk is too slow for it.
    EtcdSlow,
    /// Nobody of the cluster answers at its endpoint.
    EndpointSilent,
    /// The document in force has no secrets.
    SecretsMissing,
    /// Kubernetes Secrets are encrypted with a key that the config does not have.
    SecretsLocked,
    /// Calls cannot be written down.
    AuditUnwritable,
    /// The firewall's rules could not be loaded.
    FirewallNotLoaded,
    /// The config names another Kubernetes than this image's.
    KubernetesVersion,
    /// A kernel parameter, a module or a rule for devices of the config is not in effect.
    KernelRefused,
    /// A disk of the config is not mounted.
    VolumeMissing,
    /// A program ends over its extra settings, and runs with others.
    SettingsRefused,
    /// A copy of etcd's data was not taken, is no good, or was not sent.
    BackupFailed,
    /// Another version of this system did not prove itself.
    UpgradeFailed,
    /// The last reset could not wipe a disk.
    DiskNotWiped,
    /// A pod writes to a host path that is lost at the next reboot.
    HostPathInMemory,
    /// An action failed; it is tried again.
    StageFailed,
}

impl Kind {
    /// All of them.
    #[cfg(test)]
    pub const ALL: [Self; 26] = [
        Self::DiskFull,
        Self::DiskReadOnly,
        Self::StateUnreadable,
        Self::StateUnwritable,
        Self::ClockWrong,
        Self::UnitCrashLoop,
        Self::PodCrashLoop,
        Self::PortInUse,
        Self::BusAway,
        Self::EtcdDown,
        Self::EtcdFull,
        Self::EtcdSlow,
        Self::EndpointSilent,
        Self::SecretsMissing,
        Self::SecretsLocked,
        Self::AuditUnwritable,
        Self::FirewallNotLoaded,
        Self::KubernetesVersion,
        Self::KernelRefused,
        Self::VolumeMissing,
        Self::SettingsRefused,
        Self::BackupFailed,
        Self::UpgradeFailed,
        Self::DiskNotWiped,
        Self::HostPathInMemory,
        Self::StageFailed,
    ];

    /// The word. Never changed once released.
    pub const fn word(self) -> &'static str {
        match self {
            Self::DiskFull => "disk-full",
            Self::DiskReadOnly => "disk-read-only",
            Self::StateUnreadable => "state-unreadable",
            Self::StateUnwritable => "state-unwritable",
            Self::ClockWrong => "clock-wrong",
            Self::UnitCrashLoop => "unit-crash-loop",
            Self::PodCrashLoop => "pod-crash-loop",
            Self::PortInUse => "port-in-use",
            Self::BusAway => "bus-away",
            Self::EtcdDown => "etcd-down",
            Self::EtcdFull => "etcd-full",
            Self::EtcdSlow => "etcd-slow",
            Self::EndpointSilent => "endpoint-silent",
            Self::SecretsMissing => "secrets-missing",
            Self::SecretsLocked => "secrets-locked",
            Self::AuditUnwritable => "audit-unwritable",
            Self::FirewallNotLoaded => "firewall-not-loaded",
            Self::KubernetesVersion => "kubernetes-version",
            Self::KernelRefused => "kernel-refused",
            Self::VolumeMissing => "volume-missing",
            Self::SettingsRefused => "settings-refused",
            Self::BackupFailed => "backup-failed",
            Self::UpgradeFailed => "upgrade-failed",
            Self::DiskNotWiped => "disk-not-wiped",
            Self::HostPathInMemory => "host-path-in-memory",
            Self::StageFailed => "stage-failed",
        }
    }

    /// What to do, where the object does not make it plainer.
    pub const fn next_step(self) -> &'static str {
        match self {
            Self::DiskFull => {
                "free space: delete the pods that fill it, or enlarge the disk; etcd's: machinectl etcd defrag"
            }
            Self::DiskReadOnly => "the disk is damaged: see machinectl dmesg, then replace it",
            Self::StateUnreadable => "apply the config again; the damaged files are kept",
            Self::StateUnwritable => "see machinectl dmesg: the state partition's disk may be bad",
            Self::ClockWrong => {
                "set the hardware clock, or name time servers in machine.network.timeServers"
            }
            Self::UnitCrashLoop => "see machinectl logs UNIT; a config change restarts it",
            Self::PodCrashLoop => "see machinectl logs kubelet; a config change restarts it",
            Self::PortInUse => "stop what listens there; it is tried again by itself",
            Self::BusAway => {
                "wait: it is tried again by itself; if it stays, turn the machine off and on"
            }
            Self::EtcdDown => "see machinectl logs kubelet; its data is on /var/lib/etcd",
            Self::EtcdFull => {
                "delete what fills it, or give it more: quota-backend-bytes in cluster.etcd.extraArgs"
            }
            Self::EtcdSlow => {
                "give etcd a disk of its own: a volume at /var/lib/etcd in machine.volumes"
            }
            Self::EndpointSilent => {
                "see what has that address; if the cluster moved, correct cluster.controlPlaneEndpoint of every machine"
            }
            Self::SecretsMissing => "apply the config with its secrets",
            Self::SecretsLocked => {
                "machinectl rotate encryption-key DIR --read-with secrets.yaml.oldN, of the time that etcd's data is from; then apply the configs"
            }
            Self::AuditUnwritable => "calls that change something fail until it is gone",
            Self::FirewallNotLoaded => {
                "the rules before it hold; see machinectl logs machined-firewall.service"
            }
            Self::KubernetesVersion => {
                "write the image's version into cluster.kubernetesVersion, and apply the config"
            }
            Self::KernelRefused => {
                "all else is in effect; change what is named below machine, and apply the config"
            }
            Self::VolumeMissing => {
                "change machine.volumes or the disk; then machinectl services restart machined-volumes"
            }
            Self::SettingsRefused => "correct them, and apply the config: they are tried anew then",
            Self::BackupFailed => "it is tried again; see machinectl logs machined-etcd-backup",
            Self::UpgradeFailed => {
                "the version before runs; see machinectl logs --boot=-1, and upgrade to another one"
            }
            Self::DiskNotWiped => {
                "the disk still has its data: reset again with --disk SERIAL, or erase it elsewhere"
            }
            Self::HostPathInMemory => {
                "copy the data out, and move the host path below /var, /opt, /mnt, /srv or /home; or mount it read-only"
            }
            Self::StageFailed => "it is tried again; see machinectl events",
        }
    }
}

/// Who found it. Each source says all that it finds at once; what it no longer
/// says is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The daemon, before there is a loop.
    Boot,
    /// The machine API's socket.
    Listener,
    /// The machine API's look at a client's certificate.
    Client,
    /// The audit log.
    Audit,
    /// The loop's last look.
    Look,
}

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// Its word.
    pub kind: Kind,
    /// Which unit, file system, …
    pub object: String,
    /// What is seen.
    pub message: String,
    /// What to do.
    pub next_step: String,
    /// For what ended: the last lines it logged, oldest first.
    pub log: Vec<String>,
    /// Milliseconds since the epoch; set when it is put up.
    pub since_ms: i64,
}

impl Condition {
    /// With the kind's usual next step.
    pub fn new(kind: Kind, object: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            kind,
            object: object.into(),
            message: message.into(),
            next_step: kind.next_step().to_owned(),
            log: Vec::new(),
            since_ms: 0,
        }
    }

    /// With a better next step.
    pub fn next(self, step: impl Into<String>) -> Self {
        let next_step = step.into();
        Self { next_step, ..self }
    }

    /// Whether it is the same thing that is wrong, however it reads now.
    pub fn same(&self, other: &Self) -> bool {
        self.kind == other.kind && self.object == other.object
    }

    /// What the console says when it appears.
    pub fn appears(&self) -> String {
        let mut text = format!(
            "machined: {} {}: {}\nmachined:   next: {}",
            self.kind.word(),
            self.object,
            clipped(&self.message, CONSOLE),
            self.next_step
        );
        for line in &self.log {
            text.push_str(&format!("\nmachined:   | {line}"));
        }
        text
    }

    /// What the console says when it goes.
    pub fn goes(&self) -> String {
        format!("machined: {} {} is over", self.kind.word(), self.object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = include_str!("../../../docs/operations/conditions.md");

    #[test]
    fn every_word_is_stable_in_shape_and_documented() {
        let mut words: Vec<_> = Kind::ALL.iter().map(|kind| kind.word()).collect();
        for word in &words {
            assert!(word.bytes().all(|b| b.is_ascii_lowercase() || b == b'-'));
            assert!(DOCUMENT.contains(&format!("| `{word}` |")), "{word}");
        }
        assert_eq!(DOCUMENT.matches("\n| `").count(), words.len());
        words.sort_unstable();
        words.dedup();
        assert_eq!(words.len(), Kind::ALL.len());
    }
}

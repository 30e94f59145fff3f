//! Converts kubelet's flags to the `KubeletConfiguration` fields that they override.

use serde_json::{Map, Value};

use crate::types::Arg;

/// How a flag writes its value.
#[derive(Clone, Copy)]
enum Syntax {
    Text,
    Number,
    /// Values with commas between them. A repeated flag adds values.
    List,
    /// Entries with commas between them, and this character between name and value. A repeated flag
    /// adds entries.
    Entries(char),
}

/// The flags whose fields have rules or warnings.
const FLAGS: [(&str, &str, Syntax); 20] = [
    ("cluster-dns", "clusterDNS", Syntax::List),
    (
        "container-log-max-size",
        "containerLogMaxSize",
        Syntax::Text,
    ),
    ("cpu-manager-policy", "cpuManagerPolicy", Syntax::Text),
    ("eviction-hard", "evictionHard", Syntax::Entries('<')),
    (
        "eviction-minimum-reclaim",
        "evictionMinimumReclaim",
        Syntax::Entries('='),
    ),
    ("eviction-soft", "evictionSoft", Syntax::Entries('<')),
    (
        "eviction-soft-grace-period",
        "evictionSoftGracePeriod",
        Syntax::Entries('='),
    ),
    ("hairpin-mode", "hairpinMode", Syntax::Text),
    (
        "image-gc-high-threshold",
        "imageGCHighThresholdPercent",
        Syntax::Number,
    ),
    (
        "image-gc-low-threshold",
        "imageGCLowThresholdPercent",
        Syntax::Number,
    ),
    ("kube-reserved", "kubeReserved", Syntax::Entries('=')),
    ("max-pods", "maxPods", Syntax::Number),
    ("memory-manager-policy", "memoryManagerPolicy", Syntax::Text),
    (
        "minimum-image-ttl-duration",
        "imageMinimumGCAge",
        Syntax::Text,
    ),
    ("reserved-cpus", "reservedSystemCPUs", Syntax::Text),
    ("resolv-conf", "resolvConf", Syntax::Text),
    ("system-reserved", "systemReserved", Syntax::Entries('=')),
    ("tls-min-version", "tlsMinVersion", Syntax::Text),
    (
        "topology-manager-policy",
        "topologyManagerPolicy",
        Syntax::Text,
    ),
    (
        "topology-manager-scope",
        "topologyManagerScope",
        Syntax::Text,
    ),
];

/// Returns the fields that the flags set.
pub(crate) fn fields_set_by_flags(flags: &[Arg]) -> Map<String, Value> {
    let mut fields = Map::new();
    for Arg { name, value } in flags {
        let Some((_, field, syntax)) = FLAGS.iter().find(|(flag, ..)| flag == name) else {
            continue;
        };
        let earlier = fields.remove(*field).unwrap_or_default();
        let parts = value.split(',').filter(|part| !part.is_empty());
        let converted = match syntax {
            Syntax::Text => value.as_str().into(),
            Syntax::Number => value.parse::<i64>().ok().into(),
            Syntax::List => {
                let earlier = earlier.as_array().into_iter().flatten().cloned();
                earlier.chain(parts.map(Value::from)).collect()
            }
            Syntax::Entries(separator) => {
                let mut entries = earlier.as_object().cloned().unwrap_or_default();
                for part in parts {
                    let (name, value) = part.split_once(*separator).unwrap_or((part, ""));
                    entries.insert(name.to_owned(), value.into());
                }
                entries.into()
            }
        };
        fields.insert((*field).to_owned(), converted);
    }
    fields
}

/// Returns the index of the last flag that sets `field`.
pub(super) fn index_of_flag(flags: &[Arg], field: &str) -> Option<usize> {
    let (flag, ..) = FLAGS.iter().find(|(_, known, _)| *known == field)?;
    flags.iter().rposition(|arg| arg.name == *flag)
}

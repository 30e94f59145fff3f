//! The programs of the image that is played, and where a node of this kind has them.

use std::path::Path;

const HERE: &str = "/opt/kubernetes";

/// On the disk, where a story wants it: the path of a program that ends at once.
const FAILS: &str = "/var/slots/fails";

/// Where the newest minor is that the image says it has: it may be an older one here.
fn newest(key: &str) -> String {
    let text = std::fs::read_to_string("/run/os-release").unwrap_or_default();
    let version = text
        .lines()
        .find_map(|line| line.strip_prefix(key)?.split(' ').next());
    let folder =
        version.and_then(|version| Some(format!("{HERE}/{}", version.rsplit_once('.')?.0)));
    folder
        .filter(|folder| Path::new(folder).exists())
        .unwrap_or_else(|| HERE.to_owned())
}

/// Of a path in the image; any other stays.
pub(crate) fn here(path: &str) -> String {
    if std::fs::read_to_string(FAILS).is_ok_and(|fails| fails == path) {
        return "/usr/bin/false".to_owned();
    }
    if let Some(program) = path.strip_prefix("/usr/lib/kubernetes/bin/") {
        return format!("{}/{program}", newest("MACHINED_KUBERNETES="));
    }
    if let Some(rest) = path.strip_prefix("/usr/bin/etcd") {
        return format!("{}/etcd{rest}", newest("MACHINED_ETCD="));
    }
    path.replacen("/usr/bin/machined", "/opt/machined", 1)
}

/// The program of this name in the folder that a unit's variable names, or else in that one.
pub(crate) fn named(name: &str, variables: &str, variable: &str, otherwise: &str) -> String {
    let folder = variables
        .lines()
        .find_map(|line| line.strip_prefix(variable)?.strip_prefix('='));
    here(&format!("{}/{name}", folder.unwrap_or(otherwise)))
}

/// What `env` starts of this name, by a unit's variables.
pub(crate) fn by_path(name: &str, variables: &str) -> String {
    named(name, variables, "PATH", "/usr/bin")
}

//! Maps the paths of binaries in the simulated OS image to their real locations on a namespace
//! node.

use std::path::Path;

const BINARIES: &str = "/opt/kubernetes";

/// A file that a test can write. It holds the image path of a binary that must fail at once.
const FAILING_BINARY_FILE: &str = "/var/slots/fails";

/// Returns the directory of the newest minor version listed under `key` in os-release. A test may
/// simulate an image with an older version.
fn newest_minor_dir(key: &str) -> String {
    let text = std::fs::read_to_string("/run/os-release").unwrap_or_default();
    let version = text
        .lines()
        .find_map(|line| line.strip_prefix(key)?.split(' ').next());
    let folder =
        version.and_then(|version| Some(format!("{BINARIES}/{}", version.rsplit_once('.')?.0)));
    folder
        .filter(|folder| Path::new(folder).exists())
        .unwrap_or_else(|| BINARIES.to_owned())
}

/// Translates the path of a binary in the image to its path on this node. Other paths are returned
/// unchanged.
pub(crate) fn resolve(path: &str) -> String {
    if std::fs::read_to_string(FAILING_BINARY_FILE).is_ok_and(|fails| fails == path) {
        return "/usr/bin/false".to_owned();
    }
    if let Some(program) = path.strip_prefix("/usr/lib/kubernetes/bin/") {
        return format!("{}/{program}", newest_minor_dir("MACHINED_KUBERNETES="));
    }
    if let Some(rest) = path.strip_prefix("/usr/bin/etcd") {
        return format!("{}/etcd{rest}", newest_minor_dir("MACHINED_ETCD="));
    }
    path.replacen("/usr/bin/machined", "/opt/machined", 1)
}

/// Resolves the binary `name` in the directory that a unit's environment variable specifies, or in
/// `default_dir` if the variable is not set.
pub(crate) fn resolve_in(name: &str, variables: &str, variable: &str, default_dir: &str) -> String {
    let folder = variables
        .lines()
        .find_map(|line| line.strip_prefix(variable)?.strip_prefix('='));
    resolve(&format!("{}/{name}", folder.unwrap_or(default_dir)))
}

/// Resolves the binary that `env` would start for `name`, given a unit's environment variables.
pub(crate) fn resolve_in_path(name: &str, variables: &str) -> String {
    resolve_in(name, variables, "PATH", "/usr/bin")
}

//! Imports the host path volumes (`extraVolumes`) of control plane components.

use std::path::Path;

use machine_config::checks::{RESERVED_POD_VOLUME_NAMES, is_os_provided_or_generated_path};
use serde_json::{Map, Value};

use super::args::InputArg;
use super::input::{InputValue, ValueOrigin};
use super::state::ImportState;

/// The `pathType` values that require the host path to exist before the pod starts.
const MUST_EXIST_PATH_TYPES: [&str; 5] =
    ["File", "Directory", "Socket", "CharDevice", "BlockDevice"];
/// Certificate directories that exist on every machine.
const CERTIFICATE_DIRS: [&str; 2] = ["/etc/ssl/certs", "/etc/kubernetes/pki"];

/// System directories whose contents are assumed to exist on every machine.
const SYSTEM_DIRS: [&str; 6] = ["/dev", "/lib", "/proc", "/run", "/sys", "/var/run"];
/// Other individual paths that exist on every machine.
const EXISTING_PATHS: [&str; 7] = [
    "/etc",
    "/etc/hosts",
    "/etc/kubernetes",
    "/etc/resolv.conf",
    "/var/lib",
    "/var/lib/kubelet",
    "/var/log",
];

/// Existing host directories in which a file can be created.
const WRITABLE_DIRS: [&str; 3] = ["/var/lib", "/var/log", "/var/tmp"];

pub(super) const MISSING_HOST_PATH_HINT: &str = "host files are not copied to the new machine: \
                                                 remove this entry, or use pathType \
                                                 DirectoryOrCreate if the component writes there";

const TRUSTED_CAS_HINT: &str = "add your own CA certificates to machine.trustedCAs";

/// The host path volumes of one component, split into imported and skipped volumes.
#[derive(Default)]
pub(super) struct ComponentVolumes {
    pub(super) kept: Vec<(Value, ValueOrigin)>,
    /// The mount paths of the volumes that cannot be imported.
    pub(super) skipped_mounts: Vec<String>,
}

impl ComponentVolumes {
    /// Removes volumes that were mounted only for skipped arguments. `skipped` has the names and
    /// values of those arguments.
    pub(super) fn drop_volumes_of_skipped_args(
        &mut self,
        skipped: &[(String, String)],
        args: &[InputArg],
        state: &mut ImportState,
    ) {
        self.kept.retain(|(volume, origin)| {
            let text = |name: &str| volume[name].as_str().unwrap_or_default();
            let (host, mount) = (text("hostPath"), text("mountPath"));
            let inside = |value: &str| match mount {
                "" => false,
                // A directory that exists on every machine may be mounted for other purposes too.
                _ if exists_on_all_machines(host) => value == mount,
                _ => Path::new(value).starts_with(mount),
            };
            let reader = skipped.iter().find(|(_, value)| inside(value));
            let reader = reader.filter(|_| !args.iter().any(|arg| inside(&arg.value)));
            if let Some((name, _)) = reader {
                let why = format!(
                    "is a volume that is mounted only for the argument --{name}, which was not \
                     imported"
                );
                state.record_skipped(
                    origin,
                    &why,
                    "remove this extra volume together with the argument that uses it",
                );
            }
            reader.is_none()
        });
    }
}

/// Reads a component's `extraVolumes`. `written` has the paths that the component's arguments make
/// it write to.
pub(super) fn read_volumes(
    item: Option<InputValue>,
    written: &[String],
    state: &mut ImportState,
) -> ComponentVolumes {
    let mut volumes = ComponentVolumes::default();
    for item in state.expect_list(item) {
        let origin = item.origin.clone();
        let fields = read_volume_fields(item, state);
        match convert_volume(fields, written, &origin, state) {
            Ok(mut volume) => {
                ensure_volume_name(&mut volume, &volumes.kept, &origin, state);
                volumes.kept.push((Value::Object(volume), origin));
            }
            Err(skipped) => volumes.skipped_mounts.push(skipped.mount_path),
        }
    }
    volumes
}

fn read_volume_fields(item: InputValue, state: &mut ImportState) -> Map<String, Value> {
    let mut volume = Map::new();
    state.import_section_with(Some(item), |state, section| {
        for name in ["name", "hostPath", "mountPath", "pathType"] {
            let text = section
                .take(name)
                .and_then(|item| state.expect_scalar(&item));
            if let Some(text) = text.filter(|text| !text.is_empty()) {
                volume.insert(name.to_owned(), Value::from(text));
            }
        }
        // Talos spells this field `readonly`.
        let flag = section.take("readOnly").or(section.take("readonly"));
        if let Some(true) = flag.and_then(|item| state.expect_boolean(&item)) {
            volume.insert("readOnly".to_owned(), Value::Bool(true));
        }
    });
    volume
}

fn looks_like_ca_path(host: &str) -> bool {
    ["cert", "ssl", "pki"]
        .iter()
        .any(|part| host.contains(part))
}

/// Whether the host path exists on every machine.
fn exists_on_all_machines(host: &str) -> bool {
    let host = Path::new(host);
    let system = SYSTEM_DIRS.iter().any(|path| host.starts_with(path));
    system
        || EXISTING_PATHS.iter().any(|path| host == Path::new(path))
        || is_os_provided_or_generated_path(host)
}

/// Converts a volume so that it works on the new machine. Returns its mount path as the error if it
/// cannot be imported.
fn convert_volume(
    mut volume: Map<String, Value>,
    written: &[String],
    origin: &ValueOrigin,
    state: &mut ImportState,
) -> Result<Map<String, Value>, SkippedVolume> {
    let text = |name: &str| {
        let value = volume.get(name).and_then(Value::as_str);
        value.unwrap_or_default().to_owned()
    };
    let (host, mount, kind) = (text("hostPath"), text("mountPath"), text("pathType"));
    let in_image = |path: &str| path != "/usr" && Path::new(path).starts_with("/usr");
    if in_image(&host) || in_image(&mount) {
        let hint = if looks_like_ca_path(&host) {
            TRUSTED_CAS_HINT
        } else {
            "use a directory under /var instead of /usr for this extra volume"
        };
        let why = "mounts a path under /usr, which belongs to the read-only OS image and cannot be written to or mounted";
        state.record_skipped(origin, why, hint);
        return Err(SkippedVolume { mount_path: mount });
    }
    let is_certificate_dir = CERTIFICATE_DIRS
        .iter()
        .any(|path| Path::new(&host).starts_with(path));
    let reads = volume.contains_key("readOnly") && !exists_on_all_machines(&host);
    if is_certificate_dir || !MUST_EXIST_PATH_TYPES.contains(&kind.as_str()) && !reads {
        return Ok(volume);
    }
    let writes = written
        .iter()
        .any(|path| !mount.is_empty() && Path::new(path).starts_with(&mount));
    let writable_mount = match kind.as_str() {
        _ if !writes => None,
        "Directory" => Some((host.clone(), mount.clone(), "DirectoryOrCreate")),
        "File" => writable_file_mount(&host, &mount),
        _ => None,
    };
    let Some((host, mounted, kind)) = writable_mount else {
        let mut provided_files = state.files.keys();
        if mount.is_empty() || !provided_files.any(|path| Path::new(path).starts_with(&mount)) {
            let hint = if !reads {
                MISSING_HOST_PATH_HINT
            } else if looks_like_ca_path(&host) {
                TRUSTED_CAS_HINT
            } else {
                "host files are not copied to the new machine: remove this volume"
            };
            state.record_skipped(
                origin,
                "mounts a file or directory that exists only on the original machine",
                hint,
            );
        }
        return Err(SkippedVolume { mount_path: mount });
    };
    let what = format!("is imported with pathType {kind}, so {host} is created if it is missing");
    state.record_note(
        origin,
        &what,
        "the control plane component writes to this volume, so its host path must exist",
    );
    for (name, value) in [
        ("hostPath", host.as_str()),
        ("mountPath", &mounted),
        ("pathType", kind),
    ] {
        volume.insert(name.to_owned(), value.into());
    }
    Ok(volume)
}

/// For a file that the component writes, returns the host path, mount path and `pathType`. Mounts
/// the file if its directory exists on every machine, and the directory otherwise.
fn writable_file_mount(host: &str, mount: &str) -> Option<(String, String, &'static str)> {
    let (folder, name) = host.rsplit_once('/')?;
    if WRITABLE_DIRS.contains(&folder) {
        return Some((host.to_owned(), mount.to_owned(), "FileOrCreate"));
    }
    let (inside, mounted) = mount.rsplit_once('/')?;
    let whole = name == mounted && !inside.is_empty() && !folder.is_empty();
    whole.then(|| (folder.to_owned(), inside.to_owned(), "DirectoryOrCreate"))
}

/// Gives the volume a unique name if it has none, as in Talos, or if its name is one of the agent's
/// own volumes.
fn ensure_volume_name(
    volume: &mut Map<String, Value>,
    others: &[(Value, ValueOrigin)],
    origin: &ValueOrigin,
    state: &mut ImportState,
) {
    let written = volume.get("name").and_then(Value::as_str);
    let written = written.map(str::to_owned);
    if written
        .as_ref()
        .is_some_and(|name| !RESERVED_POD_VOLUME_NAMES.contains(&name.as_str()))
    {
        return;
    }
    let mount = volume.get("mountPath").and_then(Value::as_str);
    let base = match &written {
        Some(name) => format!("own-{name}"),
        None => path_to_label(mount.unwrap_or_default()),
    };
    let taken = |name: &String| {
        RESERVED_POD_VOLUME_NAMES.contains(&name.as_str())
            || others
                .iter()
                .any(|(other, _)| other["name"] == name.as_str())
    };
    let further = (2_usize..).map(|number| format!("{base}-{number}"));
    let free = std::iter::once(base.clone())
        .chain(further)
        .find(|name| !taken(name));
    let free = free.unwrap_or(base);
    if let Some(name) = written {
        let what =
            format!("is renamed to {free}, because the agent already has a volume named {name}");
        state.record_note(origin, &what, "no action is needed");
    }
    volume.insert("name".to_owned(), free.into());
}

/// Converts a path to a DNS label, for use as a volume name.
fn path_to_label(path: &str) -> String {
    let plain = |c: char| {
        if c.is_ascii_alphanumeric() {
            c.to_ascii_lowercase()
        } else {
            '-'
        }
    };
    let text: String = path.chars().map(plain).take(50).collect();
    match text.trim_matches('-') {
        "" => "volume".to_owned(),
        text => text.to_owned(),
    }
}

/// An extra volume was left out of the imported config.
#[derive(Debug, thiserror::Error)]
#[error("cannot import the volume mounted at {mount_path}")]
struct SkippedVolume {
    mount_path: String,
}

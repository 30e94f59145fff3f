//! Imports the host path volumes (`extraVolumes`) of control plane components.

use std::path::Path;

use machine_config::checks::{OWN_VOLUMES, is_there};
use serde_json::{Map, Value};

use super::account::Account;
use super::args::Written;
use super::input::{Item, Origin};

/// The `pathType` values that require the host path to exist before the pod starts.
const THERE: [&str; 5] = ["File", "Directory", "Socket", "CharDevice", "BlockDevice"];
/// Certificate directories that exist on every machine.
const OURS: [&str; 2] = ["/etc/ssl/certs", "/etc/kubernetes/pki"];

/// System directories whose contents are assumed to exist on every machine.
const SYSTEM: [&str; 6] = ["/dev", "/lib", "/proc", "/run", "/sys", "/var/run"];
/// Other individual paths that exist on every machine.
const FOUND: [&str; 7] = [
    "/etc",
    "/etc/hosts",
    "/etc/kubernetes",
    "/etc/resolv.conf",
    "/var/lib",
    "/var/lib/kubelet",
    "/var/log",
];

/// Existing host directories in which a file can be created.
const FOLDERS: [&str; 3] = ["/var/lib", "/var/log", "/var/tmp"];

pub(super) const INSTEAD: &str = "host files are not copied to the new machine: remove this entry, or use pathType DirectoryOrCreate if the component writes there";

const TRUSTED: &str = "add your own CA certificates to machine.trustedCAs";

/// The host path volumes of one component, split into imported and skipped volumes.
#[derive(Default)]
pub(super) struct Volumes {
    pub(super) kept: Vec<(Value, Origin)>,
    /// The mount paths of the volumes that cannot be imported.
    pub(super) lost: Vec<String>,
}

impl Volumes {
    /// Removes volumes that were mounted only for skipped arguments. `skipped` has the names and
    /// values of those arguments.
    pub(super) fn drop_unread(
        &mut self,
        left: &[(String, String)],
        args: &[Written],
        account: &mut Account,
    ) {
        self.kept.retain(|(volume, origin)| {
            let text = |name: &str| volume[name].as_str().unwrap_or_default();
            let (host, mount) = (text("hostPath"), text("mountPath"));
            let inside = |value: &str| match mount {
                "" => false,
                // A directory that exists on every machine may be mounted for other purposes too.
                _ if is_anywhere(host) => value == mount,
                _ => Path::new(value).starts_with(mount),
            };
            let reader = left.iter().find(|(_, value)| inside(value));
            let reader = reader.filter(|_| !args.iter().any(|arg| inside(&arg.value)));
            if let Some((name, _)) = reader {
                let why = format!("is mounted only for --{name}, which was not imported");
                account.leave(origin, &why, "remove this volume too");
            }
            reader.is_none()
        });
    }
}

/// Reads a component's `extraVolumes`. `written` has the paths that the component's arguments make
/// it write to.
pub(super) fn read(item: Option<Item>, written: &[String], account: &mut Account) -> Volumes {
    let mut volumes = Volumes::default();
    for item in account.entries(item) {
        let origin = item.origin.clone();
        let fields = fields(item, account);
        match carried(fields, written, &origin, account) {
            Ok(mut volume) => {
                name(&mut volume, &volumes.kept, &origin, account);
                volumes.kept.push((Value::Object(volume), origin));
            }
            Err(mounted) => volumes.lost.push(mounted),
        }
    }
    volumes
}

fn fields(item: Item, account: &mut Account) -> Map<String, Value> {
    let mut volume = Map::new();
    account.section(Some(item), |account, section| {
        for name in ["name", "hostPath", "mountPath", "pathType"] {
            let text = section.take(name).and_then(|item| account.text(&item));
            if let Some(text) = text.filter(|text| !text.is_empty()) {
                volume.insert(name.to_owned(), Value::from(text));
            }
        }
        // Talos spells this field `readonly`.
        let flag = section.take("readOnly").or(section.take("readonly"));
        if let Some(true) = flag.and_then(|item| account.flag(&item)) {
            volume.insert("readOnly".to_owned(), Value::Bool(true));
        }
    });
    volume
}

fn has_authorities(host: &str) -> bool {
    ["cert", "ssl", "pki"]
        .iter()
        .any(|part| host.contains(part))
}

/// Whether the host path exists on every machine.
fn is_anywhere(host: &str) -> bool {
    let host = Path::new(host);
    let system = SYSTEM.iter().any(|path| host.starts_with(path));
    system || FOUND.iter().any(|path| host == Path::new(path)) || is_there(host)
}

/// Converts a volume so that it works on the new machine. Returns its mount path as the error if it
/// cannot be imported.
fn carried(
    mut volume: Map<String, Value>,
    written: &[String],
    origin: &Origin,
    account: &mut Account,
) -> Result<Map<String, Value>, String> {
    let text = |name: &str| {
        let value = volume.get(name).and_then(Value::as_str);
        value.unwrap_or_default().to_owned()
    };
    let (host, mount, kind) = (text("hostPath"), text("mountPath"), text("pathType"));
    let in_image = |path: &str| path != "/usr" && Path::new(path).starts_with("/usr");
    if in_image(&host) || in_image(&mount) {
        let instead = if has_authorities(&host) {
            TRUSTED
        } else {
            "use a directory under /var"
        };
        let why = "is under /usr, which belongs to the read-only OS image and cannot be written to or mounted";
        account.leave(origin, why, instead);
        return Err(mount);
    }
    let ours = OURS.iter().any(|path| Path::new(&host).starts_with(path));
    let reads = volume.contains_key("readOnly") && !is_anywhere(&host);
    if ours || !THERE.contains(&kind.as_str()) && !reads {
        return Ok(volume);
    }
    let writes = written
        .iter()
        .any(|path| !mount.is_empty() && Path::new(path).starts_with(&mount));
    let made = match kind.as_str() {
        _ if !writes => None,
        "Directory" => Some((host.clone(), mount.clone(), "DirectoryOrCreate")),
        "File" => file(&host, &mount),
        _ => None,
    };
    let Some((host, mounted, kind)) = made else {
        let mut brought = account.files.keys();
        if mount.is_empty() || !brought.any(|path| Path::new(path).starts_with(&mount)) {
            let instead = match reads {
                true if has_authorities(&host) => TRUSTED,
                true => "host files are not copied to the new machine: remove this volume",
                false => INSTEAD,
            };
            account.leave(origin, "mounts a file or directory that exists only on the original machine", instead);
        }
        return Err(mount);
    };
    let what = format!("is imported with pathType {kind}, so {host} is created if it is missing");
    account.note(origin, &what, "the component writes to this path");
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
fn file(host: &str, mount: &str) -> Option<(String, String, &'static str)> {
    let (folder, name) = host.rsplit_once('/')?;
    if FOLDERS.contains(&folder) {
        return Some((host.to_owned(), mount.to_owned(), "FileOrCreate"));
    }
    let (inside, mounted) = mount.rsplit_once('/')?;
    let whole = name == mounted && !inside.is_empty() && !folder.is_empty();
    whole.then(|| (folder.to_owned(), inside.to_owned(), "DirectoryOrCreate"))
}

/// Gives the volume a unique name if it has none, as in Talos, or if its name is one of the agent's
/// own volumes.
fn name(
    volume: &mut Map<String, Value>,
    others: &[(Value, Origin)],
    origin: &Origin,
    account: &mut Account,
) {
    let written = volume.get("name").and_then(Value::as_str);
    let written = written.map(str::to_owned);
    if written
        .as_ref()
        .is_some_and(|name| !OWN_VOLUMES.contains(&name.as_str()))
    {
        return;
    }
    let mount = volume.get("mountPath").and_then(Value::as_str);
    let base = match &written {
        Some(name) => format!("own-{name}"),
        None => label(mount.unwrap_or_default()),
    };
    let taken = |name: &String| {
        OWN_VOLUMES.contains(&name.as_str())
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
        let what = format!("is renamed to {free}, because the agent already has a volume named {name}");
        account.note(origin, &what, "no action is needed");
    }
    volume.insert("name".to_owned(), free.into());
}

/// Converts a path to a DNS label, for use as a volume name.
fn label(path: &str) -> String {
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

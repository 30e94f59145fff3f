//! Host paths that a component's pod has on the old machine.

use std::path::Path;

use machine_config::checks::{OWN_VOLUMES, is_there};
use serde_json::{Map, Value};

use super::account::Account;
use super::args::Written;
use super::input::{Item, Origin};

/// Kinds of volumes that have to be there before a pod starts, and where something is on machines of ours.
const THERE: [&str; 5] = ["File", "Directory", "Socket", "CharDevice", "BlockDevice"];
const OURS: [&str; 2] = ["/etc/ssl/certs", "/etc/kubernetes/pki"];

/// What the system has, with all that is below it, and what else there is.
const SYSTEM: [&str; 6] = ["/dev", "/lib", "/proc", "/run", "/sys", "/var/run"];
const FOUND: [&str; 7] = [
    "/etc",
    "/etc/hosts",
    "/etc/kubernetes",
    "/etc/resolv.conf",
    "/var/lib",
    "/var/lib/kubelet",
    "/var/log",
];

/// Folders of the host in which a file can be made.
const FOLDERS: [&str; 3] = ["/var/lib", "/var/log", "/var/tmp"];

pub(super) const INSTEAD: &str = "machines have no files but their own: leave it out, or use pathType DirectoryOrCreate \
                                  for what the program writes itself";

const TRUSTED: &str = "machine.trustedCAs has authorities of your own";

/// A component's volumes.
#[derive(Default)]
pub(super) struct Volumes {
    pub(super) kept: Vec<(Value, Origin)>,
    /// Where those were mounted that cannot be carried over.
    pub(super) lost: Vec<String>,
}

impl Volumes {
    /// Leaves those out that were mounted for arguments alone that are left out: their names and files.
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
                // A folder that a machine has may be there for more.
                _ if is_anywhere(host) => value == mount,
                _ => Path::new(value).starts_with(mount),
            };
            let reader = left.iter().find(|(_, value)| inside(value));
            let reader = reader.filter(|_| !args.iter().any(|arg| inside(&arg.value)));
            if let Some((name, _)) = reader {
                let why = format!("is mounted for --{name} alone, which is left out");
                account.leave(origin, &why, "leave it out, too");
            }
            reader.is_none()
        });
    }
}

/// Reads them. `written`: what the program writes, by its arguments.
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
        // Talos' spelling is the other.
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

/// Whether a program finds something to read there on any machine.
fn is_anywhere(host: &str) -> bool {
    let host = Path::new(host);
    let system = SYSTEM.iter().any(|path| host.starts_with(path));
    system || FOUND.iter().any(|path| host == Path::new(path)) || is_there(host)
}

/// The error is the mount path of one that cannot be carried over.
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
            "use a folder below /var"
        };
        let why = "is below /usr, which is the image's: nothing can be made or mounted there";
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
                true => "machines have no files but their own: leave it out",
                false => INSTEAD,
            };
            account.leave(origin, "is a file or folder of the old machine", instead);
        }
        return Err(mount);
    };
    let what = format!("{host} is made where it is missing: pathType {kind}");
    account.note(origin, &what, "the program writes there");
    for (name, value) in [
        ("hostPath", host.as_str()),
        ("mountPath", &mounted),
        ("pathType", kind),
    ] {
        volume.insert(name.to_owned(), value.into());
    }
    Ok(volume)
}

/// A file that is written: itself where its folder is there, else its folder.
fn file(host: &str, mount: &str) -> Option<(String, String, &'static str)> {
    let (folder, name) = host.rsplit_once('/')?;
    if FOLDERS.contains(&folder) {
        return Some((host.to_owned(), mount.to_owned(), "FileOrCreate"));
    }
    let (inside, mounted) = mount.rsplit_once('/')?;
    let whole = name == mounted && !inside.is_empty() && !folder.is_empty();
    whole.then(|| (folder.to_owned(), inside.to_owned(), "DirectoryOrCreate"))
}

/// Gives a volume a name that no other has. Talos' have none.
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
        let what = format!("is called {free} here: the agent has a volume {name}");
        account.note(origin, &what, "nothing is needed");
    }
    volume.insert("name".to_owned(), free.into());
}

/// A path as a label.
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

//! Imports the extra command line arguments and host path volumes of components, in the formats of
//! all kubeadm API versions.

use std::path::Path;

use machine_config::checks::{is_owned, without_spaces};
use machine_config::syntax::Path as Place;
use machine_config::{Fault, Program};
use serde_json::json;

use super::account::Account;
use super::files;
use super::input::{Item, Section};
use super::ranges;
use super::volumes::{self, INSTEAD};

/// One command line argument from the input.
pub(super) struct Written {
    pub(super) name: String,
    pub(super) value: String,
    /// The input value that the argument was read from, with its position.
    pub(super) item: Item,
}

/// Reads `extraArgs`, which is a mapping up to kubeadm v1beta3 and a list of names and values since
/// v1beta4.
pub(super) fn read(item: Option<Item>, account: &mut Account) -> Vec<Written> {
    let Some(item) = item else { return Vec::new() };
    if !matches!(item.node.body, machine_config::syntax::Body::List(_)) {
        let fields = account.fields(item);
        let mut written = Vec::new();
        for (name, item) in fields {
            // Talos uses a list of values for an argument that is repeated.
            let several =
                account.many && matches!(item.node.body, machine_config::syntax::Body::List(_));
            let items = if several {
                account.entries(Some(item))
            } else {
                vec![item]
            };
            for item in items {
                if let Some(value) = value(&item, account) {
                    let name = name.clone();
                    written.push(Written { name, value, item });
                }
            }
        }
        return written;
    }
    let mut written = Vec::new();
    for entry in account.entries(Some(item)) {
        let part = |name: &str| {
            entry
                .node
                .get(name)
                .and_then(machine_config::syntax::Node::text)
        };
        let (Some(name), Some(value)) = (part("name"), part("value")) else {
            match unnamed(&entry) {
                Ok(found) => {
                    let what = "has no name and value fields, so its content is imported as the argument's name and value";
                    let shape = "- {name: authorization-mode, value: \"Node,RBAC\"}";
                    account.note(&entry.origin, what, shape);
                    written.extend(found);
                }
                Err(fault) => account.refuse(&entry.origin, fault),
            }
            continue;
        };
        let (name, value) = (name.to_owned(), value.to_owned());
        let origin = entry.origin.clone();
        let node = entry.node;
        let whole = Item {
            origin: origin.clone(),
            node: machine_config::syntax::Node {
                place: node.place,
                bytes: node.bytes.clone(),
                body: machine_config::syntax::Body::Scalar {
                    text: value.clone(),
                    plain: false,
                },
            },
        };
        account.section(Some(Item { origin, node }), |_, section| {
            let _ = (section.take("name"), section.take("value"));
        });
        written.push(Written {
            name,
            value,
            item: whole,
        });
    }
    written
}

/// Reads a list entry without `name` and `value` fields: either in the older mapping style (`- v:
/// "2"`) or in shell style (`- --v=2`).
fn unnamed(entry: &Item) -> Result<Vec<Written>, Fault> {
    let written = |name: &str, value: &str, place| {
        let node = machine_config::syntax::Node {
            place,
            bytes: 0..0,
            body: machine_config::syntax::Body::Scalar {
                text: value.to_owned(),
                plain: false,
            },
        };
        Written {
            name: name.to_owned(),
            value: value.to_owned(),
            item: Item {
                origin: entry.origin.clone(),
                node,
            },
        }
    };
    let fault = || Fault::new("is not a valid command line argument").hint("set the name and value fields of the argument");
    match &entry.node.body {
        machine_config::syntax::Body::Map(fields) if !fields.is_empty() => {
            let each = fields.iter().map(|(key, value)| {
                let name = key
                    .text
                    .as_deref()
                    .filter(|name| !matches!(*name, "name" | "value"));
                let text = value.text().filter(|_| !value.is_nothing());
                let (Some(name), Some(text)) = (name, text) else {
                    return Err(fault());
                };
                Ok(written(name, text, value.place))
            });
            each.collect()
        }
        machine_config::syntax::Body::Scalar { text, .. } => {
            let said = text.trim_start_matches("--").split_once('=');
            let (name, value) = said.ok_or_else(fault)?;
            Ok(vec![written(name, value, entry.node.place)])
        }
        _ => Err(fault()),
    }
}

fn value(item: &Item, account: &mut Account) -> Option<String> {
    if item.node.is_nothing() {
        let fault = Fault::new("the argument has no value");
        account.refuse(&item.origin, fault.hint("write \"\" for an empty value"));
        return None;
    }
    account.text(item)
}

/// Adds the arguments to the draft, except for those that machines already set to the same value.
pub(super) fn carry(args: Vec<Written>, same: &[(&str, &str)], to: &Place, account: &mut Account) {
    for Written { name, value, item } in args {
        let bare = without_spaces(&name, &value);
        if bare.is_some() {
            let what = "is imported without the spaces around commas, because the component would treat a space as part of a name";
            account.note(&item.origin, what, "no action is needed");
        }
        let value = bare.unwrap_or(value);
        if !same.contains(&(name.as_str(), value.as_str())) {
            let arg = json!({ "name": name, "value": value });
            account.draft.try_add(to.clone(), arg, item.origin);
        }
    }
}

/// Imports the `extraArgs`, `extraVolumes` and `extraEnvs` of one control plane component.
pub(super) fn component(
    section: &mut Section,
    program: Program,
    same: &[(&str, &str)],
    to: &Place,
    account: &mut Account,
) {
    let mut args = read(section.take("extraArgs"), account);
    args.retain(|arg| !ranges::argument(program, arg, account));
    files::drop_given(&mut args, program, account);
    let written = args.iter().filter(|arg| files::is_written(&arg.name));
    let written: Vec<_> = written.map(|arg| arg.value.clone()).collect();
    // kubeadm has no `extraVolumes` for etcd.
    let mounted = (program != Program::Etcd).then(|| section.take("extraVolumes"));
    let mut volumes = volumes::read(mounted.flatten(), &written, account);
    args.retain(|arg| !files::brought(arg, &mut volumes.kept, to, account));
    // Skip arguments that refer to a missing file, because the component would not start.
    let mut left = Vec::new();
    args.retain(|arg| {
        let given = same.contains(&(arg.name.as_str(), arg.value.as_str()));
        let inside = |path: &String| Path::new(&arg.value).starts_with(path);
        let lost = !files::is_written(&arg.name) && volumes.lost.iter().any(inside);
        // Arguments that the agent sets are rejected later for that reason, whatever their path.
        let reads = !given
            && !is_owned(program, &arg.name)
            && (lost || files::lacks(program, arg, &volumes.kept));
        if reads {
            // A path under `/usr` is a directory that the component writes to.
            let instead = if Path::new(&arg.value).starts_with("/usr") {
                INSTEAD.to_owned()
            } else {
                format!(
                    "pass --file {}=FILE to import the file's content, or remove the argument",
                    arg.value
                )
            };
            account.leave(&arg.item.origin, "refers to a file that exists only on the original machine", instead);
            left.push((arg.name.clone(), arg.value.clone()));
        }
        !reads
    });
    volumes.drop_unread(&left, &args, account);
    let names: Vec<_> = left.into_iter().map(|(name, _)| name).collect();
    files::drop_readers(&mut args, &names, account);
    carry(args, same, &to.key("extraArgs"), account);
    for (volume, origin) in volumes.kept {
        account
            .draft
            .try_add(to.key("extraVolumes"), volume, origin);
    }
    let environment = section.take("extraEnvs");
    let proxies = environment.as_ref().is_some_and(|item| {
        let names = item
            .node
            .entries()
            .iter()
            .filter_map(|one| one.get("name")?.text());
        names
            .into_iter()
            .any(|name| name.to_ascii_uppercase().ends_with("_PROXY"))
    });
    account.leave_unless(
        environment,
        &[],
        "environment variables for individual components are not supported",
        if proxies {
            "set machine.proxy, which applies to the whole machine"
        } else {
            "use extraArgs if the component has an equivalent flag"
        },
    );
}

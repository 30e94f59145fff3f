//! The `images` command, which lists the container images that machines pull from registries.

use std::collections::BTreeSet;
use std::time::SystemTime;

use machine_config::{EMBEDDED_IMAGE, generate};
use machine_plan::desired::Desired;
use machine_plan::facts::HostFacts;
use serde_json::Value;

use super::generate::told;
use super::render::NOBODYS;
use crate::args::{Documents, Format, Output};
use crate::documents;
use crate::failure::Failure;
use crate::{files, output};

/// Prints the container images that the given configs need, for mirroring to a private registry.
pub(super) fn run(args: &Documents, output: Output) -> Result<(), Failure> {
    let mut images = BTreeSet::new();
    for document in documents::read(&args.all(), args.secrets.as_deref())? {
        let config = &document.bundle.config;
        let secrets = match document.bundle.secrets {
            Some(secrets) => secrets,
            // The image list does not depend on the secrets, so throwaway secrets are enough.
            None => {
                let text = generate::secrets(SystemTime::now()).map_err(told)?;
                machine_config::read_secrets(text.expose().as_bytes())
                    .map_err(|problems| Failure::failed(problems.to_string()))?
            }
        };
        let desired = Desired::new(config, &secrets, &HostFacts::at(NOBODYS), None, None);
        for object in &desired.objects.wanted {
            collect(object, &mut images);
        }
        let manifests = desired
            .etcd
            .start
            .iter()
            .chain(&desired.api_server)
            .chain(&desired.controllers);
        for manifest in manifests {
            let object = machine_plan::yaml::read_one(manifest.content.expose());
            collect(&object.unwrap_or_default(), &mut images);
        }
        images.insert(config.containerd().sandbox_image.clone());
    }
    images.remove(EMBEDDED_IMAGE);
    if images.is_empty() {
        crate::tell!("note: all container images are embedded in the OS image, so nothing is pulled from a registry");
    }
    let lines: Vec<_> = images.into_iter().collect();
    files::print(&match output.format {
        Format::Table => lines.iter().map(|line| format!("{line}\n")).collect(),
        format => output::encode(&Value::from(lines), format)?,
    })
}

/// Adds the `image` of every container found at any depth of `value` to `images`.
fn collect(value: &Value, images: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            let image = fields.get("image").and_then(Value::as_str);
            if let Some(image) = image.filter(|_| fields.contains_key("name")) {
                images.insert(image.to_owned());
            }
            fields.values().for_each(|value| collect(value, images));
        }
        Value::Array(entries) => entries.iter().for_each(|value| collect(value, images)),
        _ => {}
    }
}

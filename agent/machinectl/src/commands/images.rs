//! The `images` command, which lists the container images that machines pull from registries.

use std::collections::BTreeSet;
use std::time::SystemTime;

use machine_config::{EMBEDDED_CONTAINER_IMAGE_NAME, generate};
use machine_plan::facts::HostFacts;
use machine_plan::reconcile::desired::DesiredState;
use serde_json::Value;

use crate::args::ConfigFileArgs;
use crate::cluster_file::documents::{self, PLACEHOLDER_IP};
use crate::failure::Failure;
use crate::files;
use crate::output::{self, OutputArgs, OutputFormat};
use crate::secrets_file::generate::generate_error_to_failure;

/// Prints the container images that the given configs need, for mirroring to a private registry.
pub(super) fn print_required_container_images(
    args: &ConfigFileArgs,
    output: OutputArgs,
) -> Result<(), Failure> {
    let mut images = BTreeSet::new();
    let (paths, secrets) = (args.all_files(), args.secrets.as_deref());
    for document in documents::read_configs_or_clusters(&paths, secrets, &args.keys(), |_| Ok(()))?
    {
        let config = &document.bundle.config;
        let secrets = match document.bundle.secrets {
            Some(secrets) => secrets,
            // The image list does not depend on the secrets, so throwaway secrets are enough.
            None => {
                let text = generate::generate_secrets_yaml(SystemTime::now())
                    .map_err(generate_error_to_failure)?;
                machine_config::parse_secrets_file(text.expose().as_bytes())
                    .map_err(|problems| Failure::failed(problems.to_string()))?
            }
        };
        let desired = DesiredState::new(
            config,
            &secrets,
            &HostFacts::with_node_ip(PLACEHOLDER_IP),
            None,
            None,
        );
        for object in &desired.objects.wanted {
            collect_images(object, &mut images);
        }
        let manifests = desired
            .etcd
            .start
            .iter()
            .chain(&desired.api_server)
            .chain(&desired.controllers);
        for manifest in manifests {
            let object =
                machine_plan::formats::yaml::parse_single_document(manifest.content.expose());
            collect_images(&object.unwrap_or_default(), &mut images);
        }
        images.insert(config.containerd().sandbox_image.clone());
    }
    images.remove(EMBEDDED_CONTAINER_IMAGE_NAME);
    if images.is_empty() {
        crate::tell!(
            "note: all container images are embedded in the OS image, so nothing is pulled from a registry"
        );
    }
    let lines: Vec<_> = images.into_iter().collect();
    files::print_to_stdout(&match output.format {
        OutputFormat::Table => lines.iter().map(|line| format!("{line}\n")).collect(),
        format => output::to_json_or_yaml(&Value::from(lines), format)?,
    })
}

/// Adds the `image` of every container found at any depth of `value` to `images`.
fn collect_images(value: &Value, images: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            let image = fields.get("image").and_then(Value::as_str);
            if let Some(image) = image.filter(|_| fields.contains_key("name")) {
                images.insert(image.to_owned());
            }
            fields
                .values()
                .for_each(|value| collect_images(value, images));
        }
        Value::Array(entries) => entries
            .iter()
            .for_each(|value| collect_images(value, images)),
        _ => {}
    }
}

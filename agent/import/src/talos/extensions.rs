//! Maps Talos' system extensions, and the kernel modules that come from them, to `machine.extensions`.

use super::super::draft::field_path;
use super::super::input::{InputValue, ValueOrigin};
use super::super::state::ImportState;

/// Each extension, with the name prefixes of the Talos extensions and of the kernel modules that it replaces.
const EQUIVALENTS: [(&str, &[&str], &[&str]); 6] = [
    ("amd-gpu", &["amdgpu"], &["amdgpu"]),
    ("gvisor", &["gvisor"], &[]),
    ("intel-gpu", &["i915", "xe"], &["i915", "xe"]),
    ("multipath", &["multipath"], &[]),
    ("nvidia", &["nvidia", "nonfree-kmod-nvidia"], &["nvidia"]),
    ("zfs", &["zfs"], &["zfs"]),
];

/// Talos extensions whose content is in the OS image, each with the way to use that content.
const IN_OS_IMAGE: [(&str, &str); 6] = [
    ("amd-ucode", "no action is needed"),
    ("intel-ucode", "no action is needed"),
    ("iscsi-tools", "set machine.iscsi.enabled: true"),
    ("nfs-utils", "no action is needed"),
    ("qemu-guest-agent", "no action is needed"),
    ("util-linux-tools", "no action is needed"),
];

/// Name prefixes of the kernel modules that neither the OS image nor one of the extensions has.
const MODULES_WITHOUT_EXTENSION: [&str; 6] =
    ["apex", "btrfs", "gasket", "hailo", "nouveau", "thunderbolt"];

const BUILD_HINT: &str = "build your own extension: see docs/operations/build-extension.md";

fn is_in_families(name: &str, families: &[&str]) -> bool {
    let mut suffixes = families
        .iter()
        .filter_map(|family| name.strip_prefix(family));
    suffixes.any(|suffix| suffix.is_empty() || suffix.starts_with(['_', '-']))
}

fn add_extension(name: &str, origin: &ValueOrigin, state: &mut ImportState) {
    let keys = ["machine", "extensions"];
    if state.draft.values_at(&keys).all(|value| value != name) {
        state
            .draft
            .append(field_path(&keys), name.into(), origin.clone());
    }
    let message = format!("the extension {name} replaces this");
    state.record_note(
        origin,
        &message,
        "give machinectl the extension's file: see docs/operations/extensions.md",
    );
}

/// Imports `machine.install.extensions`, a list of container images.
pub(super) fn import_extension_images(list: Option<InputValue>, state: &mut ImportState) {
    for entry in state.expect_list(list) {
        state.import_section_with(Some(entry), |state, section| {
            let Some(image) = section.take("image") else {
                return;
            };
            let text = state.expect_scalar(&image).unwrap_or_default();
            let name = text
                .rsplit('/')
                .next()
                .and_then(|last| last.split([':', '@']).next())
                .unwrap_or_default();
            if let Some((extension, ..)) = EQUIVALENTS
                .iter()
                .find(|(_, images, _)| is_in_families(name, images))
            {
                add_extension(extension, &image.origin, state);
            } else if let Some((_, hint)) = IN_OS_IMAGE.iter().find(|(known, _)| *known == name) {
                state.record_skipped(
                    &image.origin,
                    "the OS image has the content of this Talos extension",
                    *hint,
                );
            } else {
                state.record_skipped(
                    &image.origin,
                    "there is no equivalent of this Talos extension",
                    BUILD_HINT,
                );
            }
        });
    }
}

/// Adds the extension that has a kernel module. Returns whether the module belongs in
/// `machine.kernelModules`. An extension loads its own modules, so one of those is listed only to keep
/// its parameters.
pub(super) fn provide_module(
    module: &str,
    has_parameters: bool,
    origin: &ValueOrigin,
    state: &mut ImportState,
) -> bool {
    if let Some((extension, ..)) = EQUIVALENTS
        .iter()
        .find(|(.., modules)| is_in_families(module, modules))
    {
        add_extension(extension, origin, state);
        return has_parameters;
    }
    let is_missing = is_in_families(module, &MODULES_WITHOUT_EXTENSION);
    if is_missing {
        state.record_skipped(
            origin,
            &format!("the kernel module {module} is not in the OS image"),
            BUILD_HINT,
        );
    }
    !is_missing
}

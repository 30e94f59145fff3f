//! Validates the swap settings for pods.

use serde_json::Value;

use crate::document::SwapSection;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{DiskSizeRange, KubeletSettings, KubernetesVersion};

/// The first Kubernetes minor version in which pods can use swap without a feature gate.
const SWAP_SINCE: u16 = 30;

/// The smallest and largest swap size in bytes. A smaller file is not useful, and a larger one
/// would not fit on a system disk.
const SIZE_LIMITS: (u64, u64) = (64 << 20, 1 << 40);

/// Validates `machine.swap`. Returns the size in bytes, rounded down to whole pages.
pub(super) fn validate(
    section: Option<SwapSection>,
    machine: &DocumentPath,
    kubelet: &KubeletSettings,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> Option<u64> {
    let (section, at) = (section?, machine.key("swap"));
    let size = report.parse_or_report::<DiskSizeRange>(&at.key("size"), &section.size);
    let bytes = size.as_ref().and_then(DiskSizeRange::exact_bytes);
    let (min, max) = SIZE_LIMITS;
    let error = match bytes {
        _ if size.is_none() => None,
        None => Some(ValueError::new(
            "must be an exact swap size, not a comparison such as >= 8GiB",
        )),
        Some(bytes) if !(min..=max).contains(&bytes) => Some(ValueError::new(
            "the swap size must be between 64MiB and 1TiB",
        )),
        Some(_) => None,
    };
    if let Some(error) = error {
        report.reject_value(
            &at.key("size"),
            error.with_hint("use a swap size such as 8GiB"),
        );
    }
    if let Some(version) = version.filter(|version| !version.is_at_least_minor(SWAP_SINCE)) {
        let error = ValueError::new(format!(
            "kubelet {version} does not support swap for pods (added in v1.{SWAP_SINCE})"
        ));
        report.reject_key(&at, error.with_hint("remove machine.swap"));
    }
    let conflict = || ValueError::new("prevents kubelet from starting while machine.swap is set");
    if kubelet.extra_config.get("failSwapOn") == Some(&Value::Bool(true)) {
        let at = machine.key("kubelet").key("extraConfig").key("failSwapOn");
        report.reject_value(
            &at,
            conflict().with_hint("remove either kubelet's failSwapOn setting or machine.swap"),
        );
    }
    let mut flags = kubelet.extra_args.iter().enumerate();
    if let Some((index, _)) =
        flags.find(|(_, arg)| arg.name == "fail-swap-on" && arg.value != "false")
    {
        let at = machine.key("kubelet").key("extraArgs").index(index);
        report.reject_value(
            &at.key("value"),
            conflict().with_hint("remove either kubelet's fail-swap-on argument or machine.swap"),
        );
    }
    bytes.map(|bytes| bytes & !0xfff)
}

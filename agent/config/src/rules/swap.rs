//! Validates the swap settings for pods.

use serde_json::Value;

use crate::document::SwapSection;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{DiskSize, Kubelet, KubernetesVersion};

/// The first Kubernetes minor version in which pods can use swap without a feature gate.
const SINCE: u16 = 30;

/// The smallest and largest swap size in bytes. A smaller file is not useful, and a larger one
/// would not fit on a system disk.
const BYTES: (u64, u64) = (64 << 20, 1 << 40);

/// Validates `machine.swap`. Returns the size in bytes, rounded down to whole pages.
pub(super) fn judge(
    section: Option<SwapSection>,
    machine: &Path,
    kubelet: &Kubelet,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> Option<u64> {
    let (section, at) = (section?, machine.key("swap"));
    let size = report.parse::<DiskSize>(&at.key("size"), &section.size);
    let bytes = size.as_ref().and_then(DiskSize::exactly);
    let (least, most) = BYTES;
    let fault = match bytes {
        _ if size.is_none() => None,
        None => Some(Fault::new("must be an exact size, not a comparison")),
        Some(bytes) if !(least..=most).contains(&bytes) => {
            Some(Fault::new("the swap size must be between 64MiB and 1TiB"))
        }
        Some(_) => None,
    };
    if let Some(fault) = fault {
        report.value(&at.key("size"), fault.hint("use a size such as 8GiB"));
    }
    if let Some(version) = version.filter(|version| !version.at_least(SINCE)) {
        let fault = Fault::new(format!(
            "kubelet {version} does not support swap for pods (added in v1.{SINCE})"
        ));
        report.key(&at, fault.hint("remove machine.swap"));
    }
    let refuses = || Fault::new("prevents kubelet from starting while machine.swap is set");
    if kubelet.extra_config.get("failSwapOn") == Some(&Value::Bool(true)) {
        let at = machine.key("kubelet").key("extraConfig").key("failSwapOn");
        report.value(&at, refuses().hint("remove either this setting or machine.swap"));
    }
    let mut flags = kubelet.extra_args.iter().enumerate();
    if let Some((index, _)) =
        flags.find(|(_, arg)| arg.name == "fail-swap-on" && arg.value != "false")
    {
        let at = machine.key("kubelet").key("extraArgs").index(index);
        report.value(&at.key("value"), refuses().hint("remove either this argument or machine.swap"));
    }
    bytes.map(|bytes| bytes & !0xfff)
}

//! Memory on disk, for pods.

use serde_json::Value;

use crate::document::SwapSection;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{DiskSize, Kubelet, KubernetesVersion};

/// The first minor whose kubelet gives it to pods without a feature gate.
const SINCE: u16 = 30;

/// Less is not worth a file, and more is no disk's.
const BYTES: (u64, u64) = (64 << 20, 1 << 40);

/// Judges `machine.swap`. Gives its bytes, whole pages of them.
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
        None => Some(Fault::new("is a bound")),
        Some(bytes) if !(least..=most).contains(&bytes) => {
            Some(Fault::new("is not between 64MiB and 1TiB"))
        }
        Some(_) => None,
    };
    if let Some(fault) = fault {
        report.value(&at.key("size"), fault.hint("for example 8GiB"));
    }
    if let Some(version) = version.filter(|version| !version.at_least(SINCE)) {
        let fault = Fault::new(format!(
            "kubelet {version} gives pods no swap (new in v1.{SINCE})"
        ));
        report.key(&at, fault.hint("remove it"));
    }
    let refuses = || Fault::new("keeps kubelet from starting beside machine.swap");
    if kubelet.extra_config.get("failSwapOn") == Some(&Value::Bool(true)) {
        let at = machine.key("kubelet").key("extraConfig").key("failSwapOn");
        report.value(&at, refuses().hint("remove one of them"));
    }
    let mut flags = kubelet.extra_args.iter().enumerate();
    if let Some((index, _)) =
        flags.find(|(_, arg)| arg.name == "fail-swap-on" && arg.value != "false")
    {
        let at = machine.key("kubelet").key("extraArgs").index(index);
        report.value(&at.key("value"), refuses().hint("remove one of them"));
    }
    bytes.map(|bytes| bytes & !0xfff)
}

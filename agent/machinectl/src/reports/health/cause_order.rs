//! Orders conditions so that a likely cause comes before its symptoms.

use machined_proto::v1::Condition;

/// The part of a machine that a condition concerns. A fault can break the layers that follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Layer {
    Host,
    Containerd,
    Kubelet,
    EtcdProcess,
    EtcdService,
    ApiServer,
    OtherComponent,
    Other,
}

/// Sorts conditions by layer, and keeps the order within a layer.
pub(super) fn causes_first(conditions: &[Condition]) -> impl Iterator<Item = &Condition> {
    let mut sorted: Vec<_> = conditions.iter().collect();
    sorted.sort_by_key(|condition| layer(condition));
    sorted.into_iter()
}

/// Returns the layer of a machine's most basic problem.
pub(super) fn lowest_layer(conditions: &[Condition]) -> Layer {
    conditions.iter().map(layer).min().unwrap_or(Layer::Other)
}

fn layer(condition: &Condition) -> Layer {
    match condition.name.as_str() {
        "disk-full" | "disk-read-only" | "state-unreadable" | "state-unwritable"
        | "clock-wrong" | "bus-away" | "port-in-use" | "secrets-missing" | "volume-missing" => {
            Layer::Host
        }
        "unit-crash-loop" | "pod-crash-loop" | "settings-refused" => {
            match condition.object.trim_end_matches(".service") {
                "containerd" => Layer::Containerd,
                "kubelet" => Layer::Kubelet,
                "etcd" => Layer::EtcdProcess,
                "kube-apiserver" => Layer::ApiServer,
                _ => Layer::OtherComponent,
            }
        }
        "etcd-down" | "etcd-full" | "etcd-slow" => Layer::EtcdService,
        "secrets-locked" => Layer::ApiServer,
        _ => Layer::Other,
    }
}

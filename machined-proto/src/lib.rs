//! The machine API's protobuf definitions, and the gRPC code generated from them.
//!
//! `proto/machine/v1` is the source. The test in `tests/generated.rs` generates `src/gen`, which is
//! committed so that builds do not need a protobuf compiler.
#![warn(missing_docs)]

/// The generated messages, clients and servers of the `machine.v1` gRPC API.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, unreachable_pub)]
pub mod v1 {
    include!("gen/machine.v1.rs");
}

/// The file descriptor set, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("gen/descriptors.bin");

/// The maximum size in bytes of a gRPC message, on client and server: a 1 MiB config plus overhead.
pub const MESSAGE_LIMIT: usize = 1_100_000;

/// The maximum size in bytes of a config, as a stream of YAML documents, that a machine accepts.
pub const DOCUMENT_LIMIT: usize = 1 << 20;

/// The TCP port of the machine API, which users must open in their firewalls. It is not a
/// registered port.
pub const PORT: u16 = 50_000;

/// The gRPC metadata key that makes `EtcdStatus` measure the members' disks. It is not a request field,
/// because a new field would break the Rust programs that write `EtcdStatusRequest {}`.
pub const MEASURE_DISKS_KEY: &str = "measure-disks";

/// The gRPC metadata key with which a `SignCertificate` request lists the fingerprints of the
/// Kubernetes CAs that the caller trusts, separated by commas. If a rotation has retired all of
/// these CAs, the request is refused.
pub const TRUSTED_KUBERNETES_CAS_KEY: &str = "machined-trusted-kubernetes-cas";

/// The gRPC metadata key that makes a dry run of `StartKeyRotation` also check for pods that a
/// kubelet restart would fail. The value is ignored.
pub const CHECK_POD_PLACEMENT_KEY: &str = "machined-check-pod-placement";

/// The gRPC metadata key that limits `old_pods` of `GetKeyRotationImpact` to the DaemonSet pods that
/// can copy their token to the host. An agent that supports the key repeats it in the response.
pub const HOST_TOKEN_PODS_KEY: &str = "machined-host-token-pods";

/// The gRPC metadata key that makes `GetConfig` return the records of Helm charts, which contain
/// passwords and CA keys. The value is ignored.
pub const CHART_RECORDS_KEY: &str = "machined-chart-records";

/// The start of each line in [`v1::ApplyConfigResponse::diff`] that reports settings which a
/// component could not check.
pub const NOT_CHECKED_PREFIX: &str = "# warning: not checked: ";

/// The metadata key that marks an error as a component's refusal of its settings.
pub const COMPONENT_REFUSAL_KEY: &str = "machined-component-refusal";

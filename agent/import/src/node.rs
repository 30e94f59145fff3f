//! Imports the per-machine settings of kubeadm's `InitConfiguration` and `JoinConfiguration`.

use machine_config::{Role, ValueError};

use super::ImportOptions;
use super::draft::field_path;
use super::init_or_join::{self, KubeadmInitOrJoinConfig};
use super::input::{InputSection, InputValue, ValueOrigin};
use super::state::ImportState;
use super::{cluster, kubelet, taints};

/// The accepted spellings of containerd's socket path.
const CONTAINERD_SOCKETS: &[&str] = &[
    "unix:///run/containerd/containerd.sock",
    "unix:///var/run/containerd/containerd.sock",
    "/run/containerd/containerd.sock",
    "/var/run/containerd/containerd.sock",
];

/// kubeadm's default timeouts, by field name.
const DEFAULT_TIMEOUTS: [(&str, &str); 7] = [
    ("controlPlaneComponentHealthCheck", "4m0s"),
    ("discovery", "5m0s"),
    ("etcdAPICall", "2m0s"),
    ("kubeletHealthCheck", "4m0s"),
    ("kubernetesAPICall", "1m0s"),
    ("tlsBootstrap", "5m0s"),
    ("upgradeManifests", "5m0s"),
];

const NO_TOKEN_MESSAGE: &str = "is not needed: a machine joins with only its config and secrets, without kubeadm's tokens or discovery";
const NO_UPLOAD_MESSAGE: &str =
    "is not needed: CA keys are in ClusterSecrets and are never uploaded to the cluster";

/// Imports the machine's role, hostname and node settings. Returns whether the machine joins an
/// existing cluster.
pub(super) fn import_role_and_node_settings(
    init: Option<InputValue>,
    join: Option<InputValue>,
    options: &ImportOptions,
    has_cluster: bool,
    state: &mut ImportState,
) -> bool {
    let KubeadmInitOrJoinConfig { init, join, joins } =
        init_or_join::select_document(init, join, options, has_cluster, state);
    let is_other_machine = init
        .as_ref()
        .is_some_and(|init| init_or_join::is_for_other_machine(init, options));
    let role = match (&init, &join) {
        (Some(init), _) => Some((Role::ControlPlane, init.origin.clone())),
        (None, Some(join)) if init_or_join::is_control_plane_join(join) => {
            Some((Role::ControlPlane, join.origin.clone()))
        }
        (None, Some(join)) => Some((Role::Worker, join.origin.clone())),
        (None, None) => None,
    };
    if let (Some(option), Some((role, origin))) = (options.role, &role)
        && option != *role
    {
        let error = ValueError::new(format!(
            "the document is for a machine with the role {role}, but --role is {option}"
        ));
        state.record_error(
            origin,
            error.with_hint(
                "remove either the --role option or the kubeadm document that implies another role",
            ),
        );
    }
    let option = options
        .role
        .map(|option| (option, ValueOrigin::Flag("--role")));
    let role = option.or(role);
    if let Some((role, origin)) = &role {
        let path = field_path(&["machine", "role"]);
        state.draft.set(path, role.as_str(), origin.clone());
    }
    let role = role.map(|(role, _)| role);
    if let Some(hostname) = &options.hostname {
        let flag = ValueOrigin::Flag("--hostname");
        let path = field_path(&["machine", "hostname"]);
        state.draft.set(path, hostname.as_str(), flag);
    }
    state.import_section_with(init, |state, section| {
        import_common_fields(section, role, options, state);
        let local = section.take("localAPIEndpoint");
        import_local_endpoint(local, true, state);
        // kubeadm advertises the API server at the node's address.
        let node = ["machine", "kubelet", "nodeIP"];
        if state.endpoint.is_none()
            && let Some(origin) = state.draft.origin(&node)
        {
            let text = state.draft.string_at(&node).map(str::to_owned);
            cluster::set_endpoint_if_unset(text, origin, state);
        }
        if is_other_machine && let Some(origin) = state.draft.remove_field(&node) {
            let why = "this node IP is the address of the cluster's first machine, not of the \
                       imported machine";
            state.record_skipped(
                &origin,
                why,
                "if the imported machine has several addresses, select one with \
                 machine.kubelet.nodeIP",
            );
        }
        for token in state.expect_list(section.take("bootstrapTokens")) {
            state.record_skipped(
                &token.origin,
                NO_TOKEN_MESSAGE,
                "machines use the bootstrapToken in ClusterSecrets",
            );
        }
        let key = section.take("certificateKey");
        state.skip_unless_default(key, &[], NO_UPLOAD_MESSAGE, "remove this setting");
    });
    state.import_section_with(join, |state, section| {
        import_common_fields(section, role, options, state);
        let control_plane = section.take("controlPlane");
        state.import_section_with(control_plane, |state, section| {
            import_local_endpoint(section.take("localAPIEndpoint"), false, state);
            let key = section.take("certificateKey");
            state.skip_unless_default(key, &[], NO_UPLOAD_MESSAGE, "remove this setting");
        });
        let discovery = section.take("discovery");
        state.import_section_with(discovery, |state, section| {
            self::import_discovery(section, state)
        });
        state.skip_unless_default(
            section.take("caCertPath"),
            &["/etc/kubernetes/pki/ca.crt"],
            "a custom CA certificate path is not imported: the cluster's CA certificate comes \
             from ClusterSecrets",
            "remove this setting",
        );
    });
    joins
}

/// Returns the add-ons that a kubeadm phase installs, by their key under `cluster`.
pub(super) fn addons_installed_by_kubeadm_phase(phase: Option<&str>) -> &'static [&'static str] {
    match phase {
        Some("addon") => &["dns", "proxy"],
        Some("addon/coredns") => &["dns"],
        Some("addon/kube-proxy") => &["proxy"],
        _ => &[],
    }
}

/// Imports `skipPhases`. Skipping an add-on phase disables that add-on, and other phases have no
/// equivalent.
fn import_skip_phases(item: Option<InputValue>, state: &mut ImportState) {
    for phase in state.expect_list(item) {
        let addons = addons_installed_by_kubeadm_phase(phase.text());
        for addon in addons {
            let enabled = field_path(&["cluster", addon, "enabled"]);
            state.draft.set(enabled, false, phase.origin.clone());
        }
        if addons.is_empty() {
            state.record_skipped(
                &phase.origin,
                "this kubeadm phase cannot be skipped: the agent always applies the whole config",
                "remove this entry",
            );
        }
    }
}

/// Imports the fields that `InitConfiguration` and `JoinConfiguration` have in common.
fn import_common_fields(
    section: &mut InputSection,
    role: Option<Role>,
    options: &ImportOptions,
    state: &mut ImportState,
) {
    let registration = section.take("nodeRegistration");
    state.import_section_with(registration, |state, section| {
        self::import_node_registration(section, role, options, state);
    });
    import_skip_phases(section.take("skipPhases"), state);
    let patches = section.take("patches");
    state.import_section_with(patches, |state, section| {
        state.skip_unless_default(
            section.take("directory"),
            &[],
            "kubeadm patches are not applied",
            "make the same changes with extraArgs, extraVolumes and machine.kubelet.extraConfig",
        );
    });
    let dry_run = section.take("dryRun");
    state.skip_unless_default(
        dry_run,
        &["false"],
        "is not imported from the kubeadm config: a dry run is a command line option, not a \
         config setting",
        "use machinectl apply-config --dry-run",
    );
    let timeouts = section.take("timeouts");
    state.import_section_with(timeouts, |state, section| {
        if role != Some(Role::Worker) {
            let start = section.take("controlPlaneComponentHealthCheck");
            cluster::import_api_server_start_timeout(start, state);
        }
        for (name, default) in DEFAULT_TIMEOUTS {
            state.skip_unless_default(
                section.take(name),
                &[default],
                "is a timeout of the kubeadm command; the agent retries indefinitely",
                "use the --wait and --timeout options of machinectl",
            );
        }
    });
}

const PLACEHOLDER_MESSAGE: &str = "is the placeholder value from kubeadm config print";

fn import_node_registration(
    section: &mut InputSection,
    role: Option<Role>,
    options: &ImportOptions,
    state: &mut ImportState,
) {
    let hostname = field_path(&["machine", "hostname"]);
    if let Some(name) = section.take("name") {
        match &options.hostname {
            Some(option)
                if name
                    .text()
                    .is_some_and(|name| name != option && !name.is_empty()) =>
            {
                state.skip_overridden(&name.origin, "--hostname");
            }
            Some(_) => {}
            None => {
                if name.text() == Some("node") {
                    state.record_note(
                        &name.origin,
                        PLACEHOLDER_MESSAGE,
                        "set the machine's name with --hostname",
                    );
                }
                state.copy_string(Some(name), hostname);
            }
        }
    }
    let args = section.take("kubeletExtraArgs");
    kubelet::import_kubelet_args(args, state);
    taints::import_taints(section.take("taints"), role, state);
    state.skip_unless_default(
        section.take("criSocket"),
        CONTAINERD_SOCKETS,
        "containerd is the only supported container runtime",
        "remove this setting",
    );
    state.skip_unless_default(
        section.take("ignorePreflightErrors"),
        &[],
        "there are no preflight checks to ignore: the agent waits for missing prerequisites, and \
         machinectl health reports them",
        "remove this setting",
    );
    state.skip_unless_default(
        section.take("imagePullPolicy"),
        &["IfNotPresent"],
        "images are always pulled with the policy IfNotPresent",
        "remove this setting",
    );
    state.skip_unless_default(
        section.take("imagePullSerial"),
        &["true"],
        "is not imported from the kubeadm config: kubelet pulls the images, with no separate \
         pre-pull step",
        "use serializeImagePulls in machine.kubelet.extraConfig",
    );
}

/// Imports `localAPIEndpoint` as the node's address. On the first machine, it is also the default
/// for the control plane endpoint.
fn import_local_endpoint(item: Option<InputValue>, first: bool, state: &mut ImportState) {
    state.import_section_with(item, |state, section| {
        if let Some(address) = section.take("advertiseAddress")
            && let Some(text) = state.expect_scalar(&address)
            && !matches!(text.as_str(), "" | "0.0.0.0" | "::")
        {
            if text == "1.2.3.4" {
                state.record_note(
                    &address.origin,
                    PLACEHOLDER_MESSAGE,
                    "replace the placeholder advertiseAddress with the machine's address, and \
                     import again",
                );
            }
            if first && state.endpoint.is_none() {
                state.endpoint = Some((text.clone(), address.origin.clone()));
            }
            let node = ["machine", "kubelet", "nodeIP"];
            let node_ip = state.draft.string_at(&node).map(str::to_owned);
            match node_ip {
                None => state.draft.set(field_path(&node), text, address.origin),
                Some(node_ip) if node_ip == text => {}
                Some(_) => state.record_skipped(
                    &address.origin,
                    "advertiseAddress differs from kubelet's node-ip; the API server is always \
                     advertised at the node's address",
                    "use the same address for advertiseAddress and node-ip",
                ),
            }
        }
        state.skip_unless_default(
            section.take("bindPort"),
            &["6443"],
            "the API server always listens on port 6443",
            "point your load balancer at port 6443; the control plane endpoint can use another \
             port",
        );
    });
}

fn import_discovery(section: &mut InputSection, state: &mut ImportState) {
    let token = section.take("bootstrapToken");
    state.import_section_with(token, |state, section| {
        if let Some(item) = section.take("apiServerEndpoint") {
            let text = state.expect_scalar(&item).filter(|text| !text.is_empty());
            cluster::set_endpoint_if_unset(text, item.origin, state);
        }
        for name in ["token", "caCertHashes"] {
            state.skip_unless_default(
                section.take(name),
                &[],
                NO_TOKEN_MESSAGE,
                "remove this setting",
            );
        }
        let unsafely = section.take("unsafeSkipCAVerification");
        state.skip_unless_default(
            unsafely,
            &["false"],
            "CA verification cannot be skipped: machines always verify the API server against the \
             CA in their secrets",
            "remove this setting",
        );
    });
    let file = section.take("file");
    state.import_section_with(file, |state, section| {
        state.skip_unless_default(
            section.take("kubeConfigPath"),
            &[],
            NO_TOKEN_MESSAGE,
            "remove this setting",
        );
    });
    let token = section.take("tlsBootstrapToken");
    state.skip_unless_default(token, &[], NO_TOKEN_MESSAGE, "remove this setting");
    state.skip_unless_default(
        section.take("timeout"),
        &["5m0s", "5m"],
        "is a timeout of the kubeadm command; the agent retries indefinitely",
        "remove this setting",
    );
}

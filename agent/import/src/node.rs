//! Imports the per-machine settings of kubeadm's `InitConfiguration` and `JoinConfiguration`.

use machine_config::{Fault, Role};

use super::Words;
use super::account::Account;
use super::draft::at;
use super::init_or_join::{self, InitOrJoin};
use super::input::{Item, Origin, Section};
use super::{cluster, kubelet, taints};

/// The accepted spellings of containerd's socket path.
const CONTAINERD: &[&str] = &[
    "unix:///run/containerd/containerd.sock",
    "unix:///var/run/containerd/containerd.sock",
    "/run/containerd/containerd.sock",
    "/var/run/containerd/containerd.sock",
];

/// kubeadm's default timeouts, by field name.
const TIMEOUTS: [(&str, &str); 7] = [
    ("controlPlaneComponentHealthCheck", "4m0s"),
    ("discovery", "5m0s"),
    ("etcdAPICall", "2m0s"),
    ("kubeletHealthCheck", "4m0s"),
    ("kubernetesAPICall", "1m0s"),
    ("tlsBootstrap", "5m0s"),
    ("upgradeManifests", "5m0s"),
];

const NO_TOKEN: &str = "is not needed: a machine joins with only its config and secrets";
const NO_UPLOAD: &str = "is not needed: CA keys are in ClusterSecrets and are never uploaded to the cluster";

/// Imports the machine's role, hostname and node settings. Returns whether the machine joins an
/// existing cluster.
pub(super) fn machine(
    init: Option<Item>,
    join: Option<Item>,
    words: &Words,
    has_cluster: bool,
    account: &mut Account,
) -> bool {
    let InitOrJoin { init, join, joins } =
        init_or_join::of(init, join, words, has_cluster, account);
    let anothers = init
        .as_ref()
        .is_some_and(|init| init_or_join::is_anothers(init, words));
    let role = match (&init, &join) {
        (Some(init), _) => Some((Role::ControlPlane, init.origin.clone())),
        (None, Some(join)) if init_or_join::controls(join) => {
            Some((Role::ControlPlane, join.origin.clone()))
        }
        (None, Some(join)) => Some((Role::Worker, join.origin.clone())),
        (None, None) => None,
    };
    if let (Some(word), Some((role, origin))) = (words.role, &role)
        && word != *role
    {
        let fault = Fault::new(format!("is for a machine with the role {role}, but --role is {word}"));
        account.refuse(origin, fault.hint("remove either the option or the document"));
    }
    let word = words.role.map(|word| (word, Origin::Flag("--role")));
    let role = word.or(role);
    if let Some((role, origin)) = &role {
        let path = at(&["machine", "role"]);
        account.draft.set(path, role.as_str(), origin.clone());
    }
    let role = role.map(|(role, _)| role);
    if let Some(hostname) = &words.hostname {
        let flag = Origin::Flag("--hostname");
        let path = at(&["machine", "hostname"]);
        account.draft.set(path, hostname.as_str(), flag);
    }
    account.section(init, |account, section| {
        shared(section, role, words, account);
        let local = section.take("localAPIEndpoint");
        local_endpoint(local, true, account);
        // kubeadm advertises the API server at the node's address.
        let node = ["machine", "kubelet", "nodeIP"];
        if account.endpoint.is_none()
            && let Some(origin) = account.draft.origin(&node)
        {
            let text = account.draft.text(&node).map(str::to_owned);
            cluster::endpoint(text, origin, account);
        }
        if anothers && let Some(origin) = account.draft.take(&node) {
            let why = "is the address of the cluster's first machine, not of the imported machine";
            account.leave(
                &origin,
                why,
                "if the imported machine has several addresses, select one with machine.kubelet.nodeIP",
            );
        }
        for token in account.entries(section.take("bootstrapTokens")) {
            account.leave(
                &token.origin,
                NO_TOKEN,
                "machines use the bootstrapToken in ClusterSecrets",
            );
        }
        let key = section.take("certificateKey");
        account.leave_unless(key, &[], NO_UPLOAD, "remove this setting");
    });
    account.section(join, |account, section| {
        shared(section, role, words, account);
        let controls = section.take("controlPlane");
        account.section(controls, |account, section| {
            local_endpoint(section.take("localAPIEndpoint"), false, account);
            let key = section.take("certificateKey");
            account.leave_unless(key, &[], NO_UPLOAD, "remove this setting");
        });
        let discovery = section.take("discovery");
        account.section(discovery, |account, section| {
            self::discovery(section, account)
        });
        account.leave_unless(
            section.take("caCertPath"),
            &["/etc/kubernetes/pki/ca.crt"],
            "the cluster's CA certificate comes from ClusterSecrets",
            "remove this setting",
        );
    });
    joins
}

/// Returns the add-ons that a kubeadm phase installs, by their key under `cluster`.
pub(super) fn addons(phase: Option<&str>) -> &'static [&'static str] {
    match phase {
        Some("addon") => &["dns", "proxy"],
        Some("addon/coredns") => &["dns"],
        Some("addon/kube-proxy") => &["proxy"],
        _ => &[],
    }
}

/// Imports `skipPhases`. Skipping an add-on phase disables that add-on, and other phases have no
/// equivalent.
fn phases(item: Option<Item>, account: &mut Account) {
    for phase in account.entries(item) {
        let addons = addons(phase.text());
        for addon in addons {
            let enabled = at(&["cluster", addon, "enabled"]);
            account.draft.set(enabled, false, phase.origin.clone());
        }
        if addons.is_empty() {
            account.leave(
                &phase.origin,
                "this kubeadm phase cannot be skipped: the agent always applies the whole config",
                "remove this entry",
            );
        }
    }
}

/// Imports the fields that `InitConfiguration` and `JoinConfiguration` have in common.
fn shared(section: &mut Section, role: Option<Role>, words: &Words, account: &mut Account) {
    let registration = section.take("nodeRegistration");
    account.section(registration, |account, section| {
        self::registration(section, role, words, account);
    });
    phases(section.take("skipPhases"), account);
    let patches = section.take("patches");
    account.section(patches, |account, section| {
        account.leave_unless(
            section.take("directory"),
            &[],
            "kubeadm patches are not applied",
            "make the same changes with extraArgs, extraVolumes and machine.kubelet.extraConfig",
        );
    });
    let rehearsal = section.take("dryRun");
    account.leave_unless(
        rehearsal,
        &["false"],
        "a dry run is a command line option, not a config setting",
        "use machinectl apply-config --dry-run",
    );
    let timeouts = section.take("timeouts");
    account.section(timeouts, |account, section| {
        if role != Some(Role::Worker) {
            let start = section.take("controlPlaneComponentHealthCheck");
            cluster::start_timeout(start, account);
        }
        for (name, default) in TIMEOUTS {
            account.leave_unless(
                section.take(name),
                &[default],
                "is a timeout of the kubeadm command; the agent retries indefinitely",
                "use the --wait and --timeout options of machinectl",
            );
        }
    });
}

const PLACEHOLDER: &str = "is the placeholder value from kubeadm config print";

fn registration(section: &mut Section, role: Option<Role>, words: &Words, account: &mut Account) {
    let hostname = at(&["machine", "hostname"]);
    if let Some(name) = section.take("name") {
        match &words.hostname {
            Some(word)
                if name
                    .text()
                    .is_some_and(|name| name != word && !name.is_empty()) =>
            {
                account.give_way(&name.origin, "--hostname");
            }
            Some(_) => {}
            None => {
                if name.text() == Some("node") {
                    account.note(
                        &name.origin,
                        PLACEHOLDER,
                        "set the machine's name with --hostname",
                    );
                }
                account.carry(Some(name), hostname);
            }
        }
    }
    let args = section.take("kubeletExtraArgs");
    kubelet::arguments(args, account);
    taints::carry(section.take("taints"), role, account);
    account.leave_unless(
        section.take("criSocket"),
        CONTAINERD,
        "containerd is the only supported container runtime",
        "remove this setting",
    );
    account.leave_unless(
        section.take("ignorePreflightErrors"),
        &[],
        "there are no preflight checks to ignore: the agent waits for missing prerequisites, and machinectl health reports them",
        "remove this setting",
    );
    account.leave_unless(
        section.take("imagePullPolicy"),
        &["IfNotPresent"],
        "images are always pulled with the policy IfNotPresent",
        "remove this setting",
    );
    account.leave_unless(
        section.take("imagePullSerial"),
        &["true"],
        "kubelet pulls the images; there is no separate pre-pull step",
        "use serializeImagePulls in machine.kubelet.extraConfig",
    );
}

/// Imports `localAPIEndpoint` as the node's address. On the first machine, it is also the default
/// for the control plane endpoint.
fn local_endpoint(item: Option<Item>, first: bool, account: &mut Account) {
    account.section(item, |account, section| {
        if let Some(address) = section.take("advertiseAddress")
            && let Some(text) = account.text(&address)
            && !matches!(text.as_str(), "" | "0.0.0.0" | "::")
        {
            if text == "1.2.3.4" {
                account.note(
                    &address.origin,
                    PLACEHOLDER,
                    "replace the placeholder with the machine's address, and import again",
                );
            }
            if first && account.endpoint.is_none() {
                account.endpoint = Some((text.clone(), address.origin.clone()));
            }
            let node = ["machine", "kubelet", "nodeIP"];
            let said = account.draft.text(&node).map(str::to_owned);
            match said {
                None => account.draft.set(at(&node), text, address.origin),
                Some(said) if said == text => {}
                Some(_) => account.leave(
                    &address.origin,
                    "differs from kubelet's node-ip; the API server is always advertised at the node's address",
                    "use the same address for advertiseAddress and node-ip",
                ),
            }
        }
        account.leave_unless(
            section.take("bindPort"),
            &["6443"],
            "the API server always listens on port 6443",
            "point your load balancer at port 6443; the control plane endpoint can use another port",
        );
    });
}

fn discovery(section: &mut Section, account: &mut Account) {
    let token = section.take("bootstrapToken");
    account.section(token, |account, section| {
        if let Some(item) = section.take("apiServerEndpoint") {
            let text = account.text(&item).filter(|text| !text.is_empty());
            cluster::endpoint(text, item.origin, account);
        }
        for name in ["token", "caCertHashes"] {
            account.leave_unless(section.take(name), &[], NO_TOKEN, "remove this setting");
        }
        let unsafely = section.take("unsafeSkipCAVerification");
        account.leave_unless(
            unsafely,
            &["false"],
            "machines always verify the API server against the CA in their secrets",
            "remove this setting",
        );
    });
    let file = section.take("file");
    account.section(file, |account, section| {
        account.leave_unless(section.take("kubeConfigPath"), &[], NO_TOKEN, "remove this setting");
    });
    let token = section.take("tlsBootstrapToken");
    account.leave_unless(token, &[], NO_TOKEN, "remove this setting");
    account.leave_unless(
        section.take("timeout"),
        &["5m0s", "5m"],
        "is a timeout of the kubeadm command; the agent retries indefinitely",
        "remove this setting",
    );
}

//! The rows of `docs/refusals.md`.

/// A group of settings that the same component uses.
pub struct Row {
    /// The path prefixes of the settings. A setting belongs to the row with the longest matching
    /// prefix.
    pub settings: &'static [&'static str],
    pub program: &'static str,
    /// What happens if the component rejects the setting when the config is applied.
    pub at_once: &'static str,
    /// What happens to a rejected setting after the next boot.
    pub boot: &'static str,
    /// What happens when the setting is removed from the config. The planner's stage tests check
    /// the removal of every setting.
    pub taken_out: &'static str,
    /// The tests that cover this row, as file and function name.
    pub tests: &'static [(&'static str, &'static str)],
}

const SAME: &str = "same";
const GONE: &str = "reverted immediately";
const JUDGED: &str =
    "not possible: all valid values are known in advance, and a config with any other value is rejected";

const CORPUS: (&str, &str) = (
    "agent/config/tests/corpus.rs",
    "refused_documents_are_refused_in_these_words",
);
const LATER: (&str, &str) = (
    "agent/config/tests/corpus.rs",
    "what_was_accepted_once_stays_readable_where_it_is_stored",
);
const FLAGS: (&str, &str) = (
    "agent/config/src/rules/known.rs",
    "the_tables_are_what_the_programs_say",
);
const LOOPS: (&str, &str) = (
    "agent/machined/src/watch/tests.rs",
    "a_crash_loop_quotes_its_log_and_its_result",
);
const FALLBACK: (&str, &str) = (
    "agent/machined/src/fallback/tests.rs",
    "who_ends_over_new_settings_goes_on_with_those_of_before",
);
const WHOLE_PATH: (&str, &str) = (
    "qemu-tests/tests/whole_path.rs",
    "a_machine_becomes_a_cluster_and_stays_one",
);
const PODS: (&str, &str) = (
    "agent/plan/tests/programs.rs",
    "every_static_pod_starts_with_its_arguments",
);
const KUBELET: (&str, &str) = (
    "agent/plan/tests/programs.rs",
    "kubelet_takes_its_configuration",
);
const PROXY: (&str, &str) = (
    "agent/plan/tests/programs.rs",
    "kube_proxy_takes_its_configuration",
);
const FILES: (&str, &str) = (
    "agent/plan/tests/programs.rs",
    "haproxy_keepalived_and_nftables_take_their_files",
);
const FAULTS: (&str, &str) = (
    "qemu-tests/tests/faults.rs",
    "faults_are_named_lose_nothing_and_end_with_their_cause",
);

const ARGUMENTS: (&str, &str) = (
    "qemu-tests/tests/long_kernel_arguments.rs",
    "arguments_that_do_not_start_the_machine_cost_themselves",
);

pub const ROWS: &[Row] = &[
    Row {
        settings: &[
            "apiVersion",
            "kind",
            "machine.role",
            "machine.hostname",
            "machine.certSANs",
            "machine.network.hosts",
            "machine.nodeAddress",
            "cluster.name",
            "cluster.id",
            "cluster.controlPlaneEndpoint",
            "cluster.controlPlanes",
            "cluster.allowSchedulingOnControlPlanes",
            "cluster.apiServer.certSANs",
            "cluster.apiServer.timeoutForControlPlane",
            "cluster.etcd.serverCertSANs",
            "cluster.etcd.peerCertSANs",
            "cluster.etcd.runAs",
            "cluster.etcd.members",
        ],
        program: "the agent itself",
        at_once: JUDGED,
        boot: SAME,
        taken_out: "reverted immediately, but a name stays in the API server's certificate until the next boot; the machine's identity never changes",
        tests: &[CORPUS],
    },
    Row {
        settings: &["cluster.etcd.backup"],
        program: "etcd, S3-compatible storage",
        at_once: "that backup or its upload fails; the condition `backup-failed` reports the reason, and the agent retries",
        boot: SAME,
        taken_out: "no more backups are taken; existing backups are kept",
        tests: &[(
            "agent/node/src/etcd/backup/tests.rs",
            "what_fails_is_said_until_it_is_over",
        )],
    },
    Row {
        settings: &["machine.install"],
        program: "the agent on the installer image",
        at_once: "the install is rejected with a list of the disks, and nothing is written",
        boot: "no effect: the setting is used only during the install",
        taken_out: "no effect: the setting is used only during the install",
        tests: &[(
            "agent/plan/src/disks.rs",
            "exactly_one_disk_may_be_meant_and_data_only_by_its_own_name",
        )],
    },
    Row {
        settings: &["machine.volumes"],
        program: "systemd-repart, the kernel",
        at_once: "only that volume is missing; the condition `volume-missing` names it, and nothing is written to a disk that contains data",
        boot: SAME,
        taken_out: "the volume stays mounted until the next boot, as `status` reports, and keeps its data",
        tests: &[
            (
                "agent/plan/src/disks.rs",
                "a_volume_is_known_again_and_takes_nobodys_data_unasked",
            ),
            (
                "agent/node/src/storage/volumes.rs",
                "what_is_missing_is_told_while_the_config_wants_it",
            ),
        ],
    },
    Row {
        settings: &["machine.sysctls", "machine.kernelModules"],
        program: "the kernel",
        at_once: "only that setting is not applied, and the condition `kernel-refused` names it",
        boot: SAME,
        taken_out: "stays in effect until the next boot, as `status` reports",
        tests: &[
            (
                "agent/machined/src/watch/kernel.rs",
                "each_line_that_is_refused_has_its_reason",
            ),
            WHOLE_PATH,
        ],
    },
    Row {
        settings: &["machine.kernelArguments"],
        program: "the boot loader, the kernel",
        at_once: "no effect: kernel arguments apply at the next boot",
        boot: "if the machine fails to boot with the arguments, or no gateway responds any more, it \
         boots without them after three attempts; the condition `kernel-refused` reports this",
        taken_out: "stays in effect until the next boot, as `status` reports",
        tests: &[
            (
                "agent/node/src/upgrade/kernel_arguments.rs",
                "a_start_is_written_once_and_follows_the_config",
            ),
            ARGUMENTS,
        ],
    },
    Row {
        settings: &["machine.udevRules", "machine.watchdog"],
        program: "udev, systemd",
        at_once: "only that rule or the watchdog is not applied, and the condition `kernel-refused` names it",
        boot: SAME,
        taken_out: "reverted immediately; values that a rule has set on devices stay until the next boot, as `status` reports",
        tests: &[(
            "agent/machined/src/watch/devices.rs",
            "a_rule_that_udev_does_not_understand_is_named_by_its_place",
        )],
    },
    Row {
        settings: &["machine.swap"],
        program: "the kernel",
        at_once: "pods get no swap, which also happens if less than a fifth of the disk would stay free; the condition `kernel-refused` reports the reason",
        boot: SAME,
        taken_out: GONE,
        tests: &[
            (
                "agent/node/src/storage/swap.rs",
                "a_file_is_reserved_whole_and_never_takes_the_last_fifth",
            ),
            WHOLE_PATH,
        ],
    },
    Row {
        settings: &["machine.iscsi"],
        program: "iscsid",
        at_once: JUDGED,
        boot: SAME,
        taken_out: GONE,
        tests: &[CORPUS],
    },
    Row {
        settings: &["machine.syslog"],
        program: "socat, systemd-netlogd",
        at_once: "logs are not forwarded; the condition `unit-crash-loop` for `machined-syslog.service` \
         reports the reason. Forwarding is retried every 30 seconds, and the backlog is sent when \
         it succeeds",
        boot: SAME,
        taken_out: GONE,
        tests: &[CORPUS, FAULTS],
    },
    Row {
        settings: &["machine.network.interfaces"],
        program: "systemd-networkd",
        at_once: "an MTU above the NIC's maximum is reduced to that maximum, and an interface that matches \
         no NIC waits for one; see `machinectl logs systemd-networkd`. If a gateway or control \
         plane that responded before becomes unreachable, the machine rolls back to the previous \
         config automatically",
        boot: SAME,
        taken_out: GONE,
        tests: &[CORPUS, FAULTS],
    },
    Row {
        settings: &[
            "machine.network.nameservers",
            "machine.network.searchDomains",
            "machine.network.timeServers",
        ],
        program: "systemd-resolved, systemd-timesyncd",
        at_once: "only that server is not used",
        boot: SAME,
        taken_out: GONE,
        tests: &[CORPUS, FAULTS],
    },
    Row {
        settings: &["machine.network.firewall"],
        program: "nftables",
        at_once: "the change is not applied: the previous rules stay active, and the condition `firewall-not-loaded` reports this",
        boot: "no rules are loaded, and the same condition reports this",
        taken_out: GONE,
        tests: &[
            (
                "agent/machined/src/watch/tests.rs",
                "rules_that_are_not_loaded_have_a_name_of_their_own",
            ),
            (
                "agent/node/src/tests/firewall/real.rs",
                "rules_are_replaced_as_a_whole_and_nobody_elses_are_touched",
            ),
        ],
    },
    Row {
        settings: &["machine.releaseKeys"],
        program: "the agent",
        at_once: JUDGED,
        boot: SAME,
        taken_out: GONE,
        tests: &[CORPUS],
    },
    Row {
        settings: &["machine.containerd", "machine.proxy", "machine.trustedCAs"],
        program: "containerd",
        at_once: JUDGED,
        boot: SAME,
        taken_out: GONE,
        tests: &[
            CORPUS,
            (
                "agent/plan/tests/programs/real/containerd.rs",
                "containerd_knows_every_key_of_its_configuration",
            ),
            (
                "agent/plan/tests/programs/real/containerd.rs",
                "containerd_starts_and_asks_the_mirrors_of_a_registry_in_their_order",
            ),
        ],
    },
    Row {
        settings: &["machine.containerd.extraConfig"],
        program: "containerd",
        at_once: "a config that changes settings the agent depends on is rejected. If another value \
         crashes containerd three times, containerd falls back to its previous extra settings, \
         and the condition `settings-refused` quotes the error",
        boot: SAME,
        taken_out: GONE,
        tests: &[FALLBACK, FAULTS],
    },
    Row {
        settings: &[
            "machine.kubelet.nodeLabels",
            "machine.kubelet.nodeAnnotations",
            "machine.kubelet.taints",
            "machine.kubelet.nodeIP",
        ],
        program: "kubelet, the API server",
        at_once: JUDGED,
        boot: SAME,
        taken_out: "reverted immediately, also on the Node object; a worker's taints stay until you remove them with `kubectl taint`",
        tests: &[
            CORPUS,
            (
                "agent/plan/tests/programs.rs",
                "kubelet_takes_its_configuration",
            ),
        ],
    },
    Row {
        settings: &["machine.kubelet.extraArgs", "machine.kubelet.extraConfig"],
        program: "kubelet",
        at_once: "a config with unknown flags, unknown feature gates or values of the wrong type is \
         rejected. If another value crashes kubelet three times, kubelet falls back to its \
         previous extra settings, and the condition `settings-refused` quotes the error",
        boot: SAME,
        taken_out: GONE,
        tests: &[FLAGS, LATER, FALLBACK, KUBELET, FAULTS],
    },
    Row {
        settings: &[
            "cluster.apiServer",
            "cluster.controllerManager",
            "cluster.scheduler",
            "cluster.etcd",
        ],
        program: "kube-apiserver, kube-controller-manager, kube-scheduler, etcd",
        at_once: "a config with unknown flags, unknown feature gates or values of the wrong type is \
         rejected. If another value crashes a component three times, which takes a minute or two, \
         the component falls back to its previous extra settings, and the condition \
         `settings-refused` quotes the error; control planes try the new settings one at a time",
        boot: SAME,
        taken_out: GONE,
        tests: &[FLAGS, LATER, FALLBACK, PODS],
    },
    Row {
        settings: &["cluster.virtualIP", "cluster.nodeLoadBalancer"],
        program: "keepalived, haproxy",
        at_once: JUDGED,
        boot: SAME,
        taken_out: "the virtual IP is removed immediately, and the load balancer at the next boot, as `status` reports",
        tests: &[
            CORPUS,
            FILES,
            (
                "qemu-tests/tests/netns_endpoint.rs",
                "the_virtual_ip_follows_readiness",
            ),
        ],
    },
    Row {
        settings: &[
            "cluster.networking",
            "cluster.dns",
            "cluster.networkAddon.type",
        ],
        program: "the control plane, the API server",
        at_once: JUDGED,
        boot: SAME,
        taken_out: GONE,
        tests: &[
            CORPUS,
            (
                "agent/plan/tests/programs.rs",
                "every_static_pod_starts_with_its_arguments",
            ),
        ],
    },
    Row {
        settings: &["cluster.proxy"],
        program: "kube-proxy",
        at_once: "a config with values of the wrong type or unknown feature gates is rejected. Any other \
         invalid value crashes the kube-proxy pods on every node; Services keep their previous \
         rules",
        boot: "Services are unreachable from that node until the config is fixed",
        taken_out: GONE,
        tests: &[LATER, PROXY],
    },
    Row {
        settings: &["cluster.networkAddon.manifests", "cluster.extraManifests"],
        program: "the API server",
        at_once: "only that object is not applied; the condition `stage-failed` names the first such object, and the agent retries",
        boot: SAME,
        taken_out: "the object is deleted from the cluster immediately, unless it was changed with `kubectl` \
         or taken over by another owner. Namespaces, CustomResourceDefinitions and volumes are \
         kept, because deleting them would also delete other objects or data",
        tests: &[(
            "agent/node/src/kube/tests/real/applied.rs",
            "an_object_that_is_refused_costs_none_of_the_others",
        )],
    },
    Row {
        settings: &["cluster.kubernetesVersion", "cluster.image"],
        program: "the OS image, a registry",
        at_once: "the machine rejects a version that its OS image cannot run, and an etcd version that is \
         older than its data. If the registry lacks an image, the pods do not start",
        boot: SAME,
        taken_out: "not possible: the setting always has a value",
        tests: &[(
            "agent/machined/src/api/config/tests.rs",
            "etcd_is_never_older_than_its_data",
        )],
    },
    Row {
        settings: &["cluster.etcd.external"],
        program: "an external etcd",
        at_once: "the API server does not start, and the condition `pod-crash-loop` quotes the error",
        boot: SAME,
        taken_out: "not possible: the setting cannot be changed",
        tests: &[LOOPS],
    },
];

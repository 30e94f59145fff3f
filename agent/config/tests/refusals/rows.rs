//! The rows of `docs/refusals.md`.

/// Settings that go to one program.
pub struct Row {
    /// Where they stand; the longest that fits counts.
    pub settings: &'static [&'static str],
    pub program: &'static str,
    /// When it is put in effect.
    pub at_once: &'static str,
    /// After the next boot.
    pub boot: &'static str,
    /// What becomes of it when it is taken out of the config again: agent/plan/src/stages/tests/taken_back.rs tries each.
    pub taken_out: &'static str,
    /// File and function.
    pub tests: &'static [(&'static str, &'static str)],
}

const SAME: &str = "the same";
const GONE: &str = "goes at once";
const JUDGED: &str =
    "cannot be: all its values are known beforehand, and others are refused with the config";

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
        taken_out: "goes at once, and a name of the API server's certificate with the next boot; the machine's identity never changes",
        tests: &[CORPUS],
    },
    Row {
        settings: &["cluster.etcd.backup"],
        program: "etcd, storage that speaks S3",
        at_once: "that copy, or that it is sent: the condition `backup-failed` says why, and it is tried again",
        boot: SAME,
        taken_out: "no more copies are taken; those that are there stay",
        tests: &[(
            "agent/node/src/etcd/backup/tests.rs",
            "what_fails_is_said_until_it_is_over",
        )],
    },
    Row {
        settings: &["machine.install"],
        program: "the agent on a medium",
        at_once: "the install: it is refused with a list of the disks, and nothing is written",
        boot: "nothing: it is asked once",
        taken_out: "nothing: it is asked once",
        tests: &[(
            "agent/plan/src/disks.rs",
            "exactly_one_disk_may_be_meant_and_data_only_by_its_own_name",
        )],
    },
    Row {
        settings: &["machine.volumes"],
        program: "systemd-repart, the kernel",
        at_once: "that one volume; the condition `volume-missing` names it, and nothing was written to a disk with data",
        boot: SAME,
        taken_out: "stays mounted until the next boot, as `status` says, and keeps its data",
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
        at_once: "that one setting; the condition `kernel-refused` names it, and all else goes on",
        boot: SAME,
        taken_out: "stays until the next boot, as `status` says",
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
        at_once: "nothing: they are for the next boot",
        boot: "a machine that does not come up with them, or that no gateway hears any more, starts without them after three tries; the \
               condition `kernel-refused` says so",
        taken_out: "stays until the next boot, as `status` says",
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
        at_once: "that one rule, or the watchdog; the condition `kernel-refused` names it",
        boot: SAME,
        taken_out: "goes at once; what a rule has set on devices stays until the next boot, as `status` says",
        tests: &[(
            "agent/machined/src/watch/devices.rs",
            "a_rule_that_udev_does_not_understand_is_named_by_its_place",
        )],
    },
    Row {
        settings: &["machine.swap"],
        program: "the kernel",
        at_once: "swap: pods have none, also where a fifth of the disk would not stay free; the condition `kernel-refused` says why",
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
        at_once: "that logs are sent: the condition `unit-crash-loop` of `machined-syslog.service` says why. It is tried again \
                  every half a minute, and what was logged meanwhile is sent then",
        boot: SAME,
        taken_out: GONE,
        tests: &[CORPUS, FAULTS],
    },
    Row {
        settings: &["machine.network.interfaces"],
        program: "systemd-networkd",
        at_once: "an MTU above the card's is the card's greatest, and an interface that no card is waits for one; \
                  `machinectl logs systemd-networkd` tells. Where a gateway or control plane that answered before is silent then, the config before it comes back by itself",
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
        at_once: "that server",
        boot: SAME,
        taken_out: GONE,
        tests: &[CORPUS, FAULTS],
    },
    Row {
        settings: &["machine.network.firewall"],
        program: "nftables",
        at_once: "the change: the rules of before hold, and the condition `firewall-not-loaded` says so",
        boot: "no rule is there, and the condition says so",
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
        at_once: "what the agent itself depends on is refused with the config. Where it ends over a value three times, it runs with its \
                  extra settings of before, and the condition `settings-refused` quotes why",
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
        taken_out: "goes at once, from the node too; a worker's taints stay until `kubectl taint` takes them away",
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
        at_once: "flags, feature gates and kinds of values that it does not know are refused with the config. Where it ends over \
                  another value three times, it runs with its extra settings of before, and the condition `settings-refused` \
                  quotes why",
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
        at_once: "flags, feature gates and kinds of values that it does not know are refused with the config. Where one ends over \
                  another value three times, which takes a minute or two, it runs with its extra settings of before, and the \
                  condition `settings-refused` quotes why; control planes try it one after the other",
        boot: SAME,
        taken_out: GONE,
        tests: &[FLAGS, LATER, FALLBACK, PODS],
    },
    Row {
        settings: &["cluster.virtualIP", "cluster.nodeLoadBalancer"],
        program: "keepalived, haproxy",
        at_once: JUDGED,
        boot: SAME,
        taken_out: "the address goes at once, the load balancer with the next boot, as `status` says",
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
        at_once: "fields of another kind and unknown feature gates are refused with the config. By another value its pods end \
                  on every node; services keep the rules of before",
        boot: "services lead nowhere on that node until the config is right",
        taken_out: GONE,
        tests: &[LATER, PROXY],
    },
    Row {
        settings: &["cluster.networkAddon.manifests", "cluster.extraManifests"],
        program: "the API server",
        at_once: "that object; the condition `stage-failed` names the first one, and it is tried again",
        boot: SAME,
        taken_out: "goes from the cluster at once, unless somebody has changed it by `kubectl` or taken it over. Namespaces, definitions of kinds, and volumes stay: others' objects or data would go with them",
        tests: &[(
            "agent/node/src/kube/tests/real/applied.rs",
            "an_object_that_is_refused_costs_none_of_the_others",
        )],
    },
    Row {
        settings: &["cluster.kubernetesVersion", "cluster.image"],
        program: "the image, a registry",
        at_once: "a version that the image cannot run, and an etcd older than its data, are refused by the machine. Images that a registry \
                  does not have keep pods from starting",
        boot: SAME,
        taken_out: "cannot be: it is always there",
        tests: &[(
            "agent/machined/src/api/config/tests.rs",
            "etcd_is_never_older_than_its_data",
        )],
    },
    Row {
        settings: &["cluster.etcd.external"],
        program: "an etcd outside the cluster",
        at_once: "the API server does not start, and the condition `pod-crash-loop` quotes why",
        boot: SAME,
        taken_out: "cannot be: it never changes",
        tests: &[LOOPS],
    },
];

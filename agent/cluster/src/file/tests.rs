mod pools;
mod release;

use std::collections::BTreeMap;
use std::path::Path;

use machine_config::ValueError;

use super::fields::{MACHINE_FIELDS, RELEASE_FIELDS, TOP_LEVEL_FIELDS};
use super::*;

const ID: &str = "0123456789abcdef";

const HEADER: &str = "apiVersion: machined/v1\nkind: Cluster\nname: home\n";

const BASIC: &str = "\
config:
  - cluster: {virtualIP: 192.0.2.10, kubernetesVersion: v1.37}
  - all.yaml
groups:
  worker: {machine: {sysctls: {vm.a: role, vm.b: role, vm.c: role}}}
  storage: patches/storage.yaml
machines:
  cp1: {role: controlplane, address: 192.0.2.11}
  cp2: {role: controlplane, address: cp2.example, nodeIP: 192.0.2.12}
  cp3: {role: controlplane, state: gone}
  w1: {role: worker, address: 192.0.2.21, groups: [storage], config: {machine: {sysctls: {vm.c: own}}}}
";

/// Files in memory. A file whose name contains `sops` counts as encrypted.
struct Files(BTreeMap<PathBuf, String>);

impl IncludeReader for Files {
    fn canonicalize(&self, path: &Path) -> Result<PathBuf, ValueError> {
        Ok(path.to_owned())
    }

    fn read(&self, path: &Path) -> Result<IncludedFile, ValueError> {
        let text = self.0.get(path).cloned();
        let text = text.ok_or_else(|| ValueError::new(format!("no {}", path.display())))?;
        Ok(IncludedFile {
            text: text.into(),
            encrypted: path.to_string_lossy().contains("sops"),
        })
    }
}

fn render_text(text: &str, files: &[(&str, &str)]) -> Result<Vec<RenderedConfig>, String> {
    let defaults = [
        ("all.yaml", "machine: {sysctls: {vm.a: all, vm.z: all}}"),
        ("patches/storage.yaml", "- nested.yaml\n"),
        (
            "patches/nested.yaml",
            "machine: {sysctls: {vm.b: group, vm.c: group}}",
        ),
    ];
    let files = defaults.iter().chain(files);
    let files = Files(
        files
            .map(|(name, text)| (name.into(), (*text).to_owned()))
            .collect(),
    );
    ClusterDefinition::parse(Path::new("cluster.yaml"), text.as_bytes(), &files)
        .and_then(|cluster| {
            let mut configs = Vec::new();
            cluster.render_each(ID, |_, config| configs.push(config))?;
            Ok(configs)
        })
        .map_err(|problems| {
            let line = |one: &ClusterFileProblem| format!("{}:{}\n", one.file.display(), one.error);
            problems.iter().map(line).collect()
        })
}

fn render(body: &str, files: &[(&str, &str)]) -> Result<Vec<RenderedConfig>, String> {
    render_text(&format!("{HEADER}{body}"), files)
}

fn texts(configs: &[RenderedConfig]) -> Vec<&str> {
    configs.iter().map(|one| one.text.expose()).collect()
}

#[test]
fn patches_merge_in_the_order_all_role_groups_machine() {
    let configs = render(BASIC, &[]).unwrap();
    let [_, cp2, w1] = configs.as_slice() else {
        panic!("a machine that is gone has no config");
    };
    let sysctls: Vec<_> = w1.config.sysctls().values().collect();
    assert_eq!(sysctls, ["role", "group", "own", "all"]);
    assert_eq!(
        w1.config.control_plane_endpoint().to_string(),
        "192.0.2.10:6443"
    );
    let addresses = w1.config.control_plane_addresses().iter();
    let addresses: Vec<_> = addresses.map(ToString::to_string).collect();
    assert_eq!(addresses, ["192.0.2.11", "192.0.2.12"]);
    assert_eq!(cp2.config.kubelet().node_ip, "192.0.2.12".parse().ok());
}

#[test]
fn problem_is_reported_once_at_the_patch_that_caused_it() {
    let patch =
        "# a comment\nmachine:\n  certSANs:\n    - fine.example\n    - not a name\n  hostnme: x\n";
    let problems = render(BASIC, &[("all.yaml", patch)]).unwrap_err();
    let starts: Vec<_> = problems
        .lines()
        .map(|line| line.split(": ").next().unwrap())
        .collect();
    assert_eq!(
        starts,
        [
            "all.yaml:5:7 machine.certSANs[1]",
            "all.yaml:6:3 machine.hostnme"
        ]
    );
    let inline = render(&BASIC.replace("v1.37", "v9"), &[]).unwrap_err();
    assert!(
        inline.starts_with("cluster.yaml:5:57 cluster.kubernetesVersion"),
        "{inline}"
    );
}

#[test]
fn invalid_name_is_reported_at_the_name() {
    let text = format!("{HEADER}{BASIC}").replace("name: home", "name: my home");
    let problems = render_text(&text, &[]).unwrap_err();
    assert!(
        problems.starts_with("cluster.yaml:3:7 cluster.name"),
        "{problems}"
    );
}

#[test]
fn kubernetes_version_has_no_default() {
    let problems = render(&BASIC.replace(", kubernetesVersion: v1.37", ""), &[]).unwrap_err();
    assert!(problems.contains("cluster.kubernetesVersion: required field is missing"));
    assert_eq!(problems.lines().count(), 1, "{problems}");
}

#[test]
fn mistakes_in_the_cluster_file_name_their_cause() {
    for (from, to, expected) in [
        (
            "groups: [storage]",
            "groups: [storge]",
            "did you mean storage?",
        ),
        (
            "groups: [storage]",
            "groups: [worker]",
            "applies automatically",
        ),
        ("role: worker", "role: wroker", "did you mean worker?"),
        (
            "state: gone",
            "state: deleted",
            "valid values: present, removed, gone",
        ),
        (
            "state: gone",
            "state: removed",
            "machines.cp3.address: required field",
        ),
        (
            "192.0.2.21",
            "192.0.2.12",
            "machine cp2 has the same address",
        ),
        (
            "  w1:",
            "  cp1:",
            "duplicate YAML key; the first one is on line 11",
        ),
        ("  w1:", "  W_1:", "machines.W_1"),
        ("machines:", "cluster: {}\nmachines:", "below config"),
        ("machines:", "---\nmachines:", "only one YAML document"),
        (
            "machines:",
            "release: {version: 1.0.0, file: 'https://a.example/r'}\nmachines:",
            "requires a digest",
        ),
        (
            "all.yaml",
            "missing.yaml",
            "cluster.yaml:6:5 config: no missing.yaml",
        ),
        (
            "- all.yaml",
            "- machine: {hostname: other}",
            "a patch cannot change this field",
        ),
        (
            "- all.yaml",
            "- {op: remove, path: /machine}",
            "is a JSON patch",
        ),
        (
            "- all.yaml",
            "- {apiVersion: v1, kind: Pod}",
            "is not a patch",
        ),
        (
            "- all.yaml",
            "- machine: {sysctls: {vm.a: 1, vm.a: 2}}",
            "duplicate YAML key",
        ),
        (
            "role: controlplane",
            "role: worker",
            "at least one control plane",
        ),
    ] {
        let problems = render(&BASIC.replace(from, to), &[]).unwrap_err();
        assert!(problems.contains(expected), "{to}: {problems}");
    }
}

#[test]
fn anchors_empty_documents_and_empty_patches_give_the_same_configs() {
    let expected = render(BASIC, &[]).unwrap();
    let anchored = BASIC.replace("{role: controlplane,", "{<<: *cp,");
    let empties = BASIC.replace(
        "  - all.yaml",
        "  - all.yaml\n  - empty.yaml\n  -\n  - {}\n  - machine:",
    );
    for text in [
        format!("{HEADER}x-cp: &cp {{role: controlplane}}\n{anchored}"),
        format!("---\n---\n{HEADER}{BASIC}---\n# the end\n"),
        format!("{HEADER}{BASIC}").replace('\n', "\r\n"),
        format!("{HEADER}{empties}manifests:\nfiles:\nrollout:\nrelease:\n"),
    ] {
        assert!(is_cluster_file(text.as_bytes()));
        let configs = render_text(&text, &[("empty.yaml", "# nothing\n---\n")]).unwrap();
        assert_eq!(texts(&configs), texts(&expected));
    }
}

#[test]
fn include_cycles_and_explosions_are_refused() {
    let cycle = render(BASIC, &[("all.yaml", "b.yaml"), ("b.yaml", "[all.yaml]")]).unwrap_err();
    assert!(
        cycle.contains("cycle: cluster.yaml -> all.yaml -> b.yaml -> all.yaml"),
        "{cycle}"
    );
    assert!(
        render(BASIC, &[("all.yaml", "cluster.yaml")])
            .unwrap_err()
            .contains("cycle")
    );

    let chain = |length: usize, width: usize| {
        let file = |level: usize| {
            (
                level.to_string(),
                format!("- '{}'\n", level + 1).repeat(width),
            )
        };
        let mut files: Vec<_> = (0..length).map(file).collect();
        files.extend([
            ("all.yaml".into(), "'0'".into()),
            (length.to_string(), "{}".into()),
        ]);
        let files: Vec<_> = files
            .iter()
            .map(|(a, b)| (a.as_str(), b.as_str()))
            .collect();
        render(BASIC, &files).unwrap_err()
    };
    assert!(chain(12, 10).contains("more than 1000 patches"));
    assert!(chain(30, 1).contains("more than 16 files deep"));
    let large = "#".repeat(machine_config::MAX_CONFIG_SIZE + 1);
    assert!(
        render(BASIC, &[("all.yaml", &large)])
            .unwrap_err()
            .contains("1 MiB")
    );
}

#[test]
fn replaced_list_gives_a_warning_only_if_entries_are_dropped() {
    let warnings = |later: &str| {
        let patch =
            format!("machine: {{certSANs: [a.example]}}\n---\nmachine: {{certSANs: {later}}}");
        render(BASIC, &[("all.yaml", &patch)])
            .unwrap()
            .remove(0)
            .warnings
    };
    let expected = "all.yaml:3: machine.certSANs replaces the list from all.yaml:1 and drops 1 of its entries; lists are not merged";
    assert_eq!(warnings("[b.example]"), [expected]);
    assert!(warnings("[b.example, a.example]").is_empty() && warnings("null").is_empty());
}

#[test]
fn manifests_go_to_control_planes_and_files_set_fields() {
    let manifest = "apiVersion: v1\r\nkind: Namespace\r\nmetadata: {name: a}\r\n";
    let policy = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n";
    let body = format!("{BASIC}manifests: [a.yaml]\nfiles: {{cluster.apiServer.auditPolicy: p}}\n");
    let configs = render(&body, &[("a.yaml", manifest), ("p", policy)]).unwrap();
    assert_eq!(
        configs[0].config.extra_manifests(),
        [manifest.replace('\r', "")]
    );
    assert!(configs[2].config.extra_manifests().is_empty());
    assert!(
        configs[0]
            .text
            .expose()
            .contains("rules: [{level: Metadata}]")
    );
}

#[test]
fn values_from_encrypted_files_appear_in_no_change_and_no_problem() {
    let body = BASIC.replace("all.yaml", "a.sops.yaml");
    let with = |value: &str| {
        let patch = format!("machine: {{sysctls: {{vm.key: {value}}}, certSANs: [{value}]}}");
        render(&body, &[("a.sops.yaml", &patch)])
    };
    let (old, new) = (with("hunter2").unwrap(), with("hunter3").unwrap());
    let without = render(BASIC, &[]).unwrap();
    for other in [&new, &without] {
        let changes = field_changes(old[0].text.expose(), other[0].text.expose());
        let shown = format!("{changes:?}");
        assert!(
            shown.contains("machine.certSANs") && shown.contains("vm.key"),
            "{shown}"
        );
        assert!(!shown.contains("hunter"), "{shown}");
    }
    let problems = with("hunter 4").unwrap_err();
    assert!(
        problems.starts_with("a.sops.yaml:1:") && !problems.contains("hunter"),
        "{problems}"
    );
}

#[test]
fn changes_ignore_layout_and_name_flags() {
    let with = |flags: &str| {
        let patch = format!("cluster: {{apiServer: {{extraArgs: {flags}}}}}");
        render(BASIC, &[("all.yaml", &patch)])
            .unwrap()
            .remove(0)
            .text
    };
    let old = with("{v: 2}");
    let changes = |flags| field_changes(old.expose(), with(flags).expose());
    assert_eq!(changes("[{value: '2', name: v}]"), []);
    let expected = FieldChange {
        path: "cluster.apiServer.extraArgs.event-ttl".to_owned(),
        old: None,
        new: Some("2h".into()),
    };
    assert_eq!(changes("{event-ttl: 2h, v: 2}"), [expected]);
}

#[test]
fn cluster_file_written_from_configs_renders_the_same_configs() {
    let body = format!("{BASIC}  w2: {{role: worker, address: 192.0.2.22}}\n");
    let configs = render(&body, &[]).unwrap();
    let machine = |(rendered, host): (&RenderedConfig, u8)| OutlineMachine {
        name: rendered.config.hostname().to_string(),
        role: rendered.config.role(),
        address: format!("192.0.2.{host}"),
        config: Some(rendered.text.clone()),
    };
    let outline = ClusterOutline {
        name: "home".to_owned(),
        secrets: "secrets.yaml".to_owned(),
        machines: configs.iter().zip([11, 12, 21, 22]).map(machine).collect(),
        ..ClusterOutline::default()
    };
    let text = outline.to_yaml();
    let again = render_text(&text, &[]).unwrap();
    assert!(
        again
            .iter()
            .map(|one| &one.config)
            .eq(configs.iter().map(|one| &one.config))
    );
    for shared in ["kubernetesVersion", "vm.z"] {
        assert_eq!(text.matches(shared).count(), 1, "{text}");
    }
    assert!(!text.contains("controlPlanes"), "{text}");
}

#[test]
fn schema_has_the_fields_that_the_parser_accepts() {
    let schema = cluster_file_json_schema();
    for (pointer, fields) in [
        ("/properties", &TOP_LEVEL_FIELDS[..]),
        (
            "/properties/charts/additionalProperties/properties",
            &super::charts::CHART_FIELDS,
        ),
        ("/properties/release/properties", &RELEASE_FIELDS),
        ("/$defs/ClusterMachine/properties", &MACHINE_FIELDS),
    ] {
        let found = schema.pointer(pointer).unwrap().as_object().unwrap();
        assert_eq!(found.keys().collect::<Vec<_>>(), fields);
    }
    assert!(schema["$defs"]["MachineConfig"].get("required").is_none());
}

#[test]
fn workers_know_the_only_new_control_plane_during_a_takeover() {
    let takeover = ", networkAddon: none, takeover: {etcdVersion: '3.7', machines: [{name: old, \
                    address: 192.0.2.5, role: controlplane}]}";
    for (settings, expected) in [("", 0), (takeover, 1)] {
        let text = format!(
            "config: {{cluster: {{virtualIP: 192.0.2.10, kubernetesVersion: v1.37{settings}}}}}
machines:
  cp1: {{role: controlplane, address: 192.0.2.11}}
  w1: {{role: worker, address: 192.0.2.21}}
"
        );
        for rendered in render_text(&format!("{HEADER}{text}"), &[]).unwrap() {
            assert_eq!(rendered.config.control_plane_addresses().len(), expected);
        }
    }
}

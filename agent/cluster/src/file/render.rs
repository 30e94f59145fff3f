//! Merges a machine's patches into its config, validates the result, and traces each problem back
//! to the patch that caused it.

use std::collections::BTreeSet;

use machine_config::generate::{
    ClusterGenerationInput, NodeHostnameAndRole, render_machine_config_yaml,
};
use machine_config::merge::{apply_merge_patch, fill_missing_fields};
use machine_config::merge_warnings::MergeChecker;
use machine_config::path::DocumentPath;
use machine_config::types::{ComponentImageSource, Endpoint, Role};
use machine_config::variables::{VARIABLE_HINT, has_variable};
use machine_config::write::YamlWriter;
use machine_config::yaml::{self, SourcePosition, YamlNode, YamlValue};
use machine_config::{ConfigValidationError, ConfigValidationErrors, MachineConfig, ValueError};

use super::changes::hidden_fields_comment;
use super::includes::{nest, node_at};
use super::manifests::MANIFEST_HINT;
use super::{ClusterDefinition, ClusterFileProblem, MachineEntry, MachineState};

/// The position of a value that comes from no file.
pub(super) const GENERATED: SourcePosition = SourcePosition { line: 0, column: 0 };

/// One machine's valid config.
#[derive(Debug, Clone)]
pub struct RenderedConfig {
    /// The text of the `MachineConfig` document. It may contain values from encrypted patches.
    pub text: machine_pki::Secret,
    pub config: MachineConfig,
    /// Warnings about the merge, such as a list that a later patch replaced.
    pub warnings: Vec<String>,
}

impl ClusterDefinition {
    /// Renders the config of every machine that is present, in the file's order, and passes each
    /// valid config to `visit`. The configs of a large cluster may not fit in memory together.
    ///
    /// # Errors
    ///
    /// Returns all problems. A problem in a shared patch is listed once.
    pub fn render_each(
        &self,
        cluster_id: &str,
        mut visit: impl FnMut(&MachineEntry, RenderedConfig),
    ) -> Result<(), Vec<ClusterFileProblem>> {
        let shared = self.generation_input();
        let mut problems = Vec::<ClusterFileProblem>::new();
        let mut seen = BTreeSet::new();
        for machine in self.present_machines() {
            match self.render_with(&shared, machine, cluster_id, None, &[]) {
                Ok(config) => visit(machine, config),
                Err(found) => problems.extend(found.into_iter().filter(|problem| {
                    let at_machine = (&problem.file, problem.error.line)
                        == (&machine.location.file, machine.location.line);
                    let mut key = problem.clone();
                    if at_machine && problem.error.column == machine.location.column {
                        (key.error.line, key.error.column) = (0, 0);
                    }
                    seen.insert(key)
                })),
            }
            if problems.len() >= ConfigValidationErrors::MAX_LISTED_PROBLEMS {
                break;
            }
        }
        if problems.is_empty()
            && self.first_control_plane().is_none()
            && let Some(Err(found)) = self.render_takeover_template(cluster_id)
        {
            problems = found;
        }
        if problems.is_empty() {
            Ok(())
        } else {
            problems.sort();
            Err(problems)
        }
    }

    /// Renders one machine's config, without the charts.
    ///
    /// # Errors
    ///
    /// Fails if the config is not valid.
    pub fn render(
        &self,
        machine: &MachineEntry,
        cluster_id: &str,
    ) -> Result<RenderedConfig, Vec<ClusterFileProblem>> {
        self.render_with(&self.generation_input(), machine, cluster_id, None, &[])
    }

    /// Returns the warnings that belong to no machine's config, such as unused groups.
    #[must_use]
    pub fn warnings(&self, cluster_id: &str) -> Vec<String> {
        let mut warnings = self.unused_group_warnings(cluster_id);
        warnings.extend_from_slice(&self.parse_warnings);
        warnings
    }

    /// Renders one machine's config with the manifests of the rendered charts. `version` overrides
    /// the file's `cluster.kubernetesVersion`.
    ///
    /// # Errors
    ///
    /// Fails if the config is not valid with these changes.
    pub fn render_with_charts(
        &self,
        machine: &MachineEntry,
        cluster_id: &str,
        version: Option<&str>,
        charts: &[machine_pki::Secret],
    ) -> Result<RenderedConfig, Vec<ClusterFileProblem>> {
        self.render_with(
            &self.generation_input(),
            machine,
            cluster_id,
            version,
            charts,
        )
    }

    /// Returns the machines that are neither removed nor gone.
    pub fn present_machines(&self) -> impl Iterator<Item = &MachineEntry> {
        let machines = self.machines.iter();
        machines.filter(|machine| machine.state == MachineState::Present)
    }

    /// Whether any patch, manifest, chart value or field value comes from an encrypted file.
    #[must_use]
    pub fn has_encrypted_includes(&self) -> bool {
        self.patches.iter().any(|patch| patch.encrypted)
            || self
                .charts
                .iter()
                .any(|chart| chart.values.unencrypted.is_some())
    }

    /// Removes the values of encrypted files from a message.
    #[must_use]
    pub fn scrub(&self, message: String) -> String {
        self.hidden_values().scrub(message)
    }

    /// Returns the values that no output may show.
    #[must_use]
    pub fn hidden_values(&self) -> &machine_pki::HiddenValues {
        &self.sources.hidden_values
    }

    pub(super) fn generation_input(&self) -> ClusterGenerationInput {
        // A machine that is to be removed stays listed, because it must reach etcd to leave it.
        let existing = self.machines.iter();
        let existing = existing.filter(|machine| machine.state != MachineState::Gone);
        let addresses = existing.filter_map(|machine| Some((machine.role, machine.cluster_ip()?)));
        generation_input(&self.name, &addresses.collect::<Vec<_>>())
    }

    pub(super) fn render_with(
        &self,
        shared: &ClusterGenerationInput,
        machine: &MachineEntry,
        cluster_id: &str,
        kubernetes_version: Option<&str>,
        charts: &[machine_pki::Secret],
    ) -> Result<RenderedConfig, Vec<ClusterFileProblem>> {
        let all: Vec<_> = machine
            .patches
            .iter()
            .map(|index| &self.patches[*index])
            .collect();
        let mut needed = all.clone();
        needed.retain(|patch| machine.role.is_control_plane() || !patch.is_control_plane_file);
        match self.merge(
            shared,
            machine,
            &needed,
            cluster_id,
            kubernetes_version,
            charts,
        ) {
            // A machine refuses a flag that names a missing file, even for a component that the
            // machine does not run.
            Err(_) if needed.len() < all.len() => self.merge(
                shared,
                machine,
                &all,
                cluster_id,
                kubernetes_version,
                charts,
            ),
            result => result,
        }
    }

    fn merge(
        &self,
        shared: &ClusterGenerationInput,
        machine: &MachineEntry,
        patches: &[&super::Patch],
        cluster_id: &str,
        kubernetes_version: Option<&str>,
        charts: &[machine_pki::Secret],
    ) -> Result<RenderedConfig, Vec<ClusterFileProblem>> {
        let mut document = generated_fields(shared, &machine.name, machine.role, cluster_id);
        if let Some(ip) = machine
            .node_ip
            .filter(|_| machine.role.is_kubernetes_node())
        {
            let keys = ["machine", "kubelet", "nodeIP"];
            apply_merge_patch(&mut document, text_patch(&keys, &ip.to_string()));
        }
        let (mut warnings, mut hidden) = (Vec::new(), Vec::new());
        for patch in patches {
            let mut checker = MergeChecker {
                locate: &|place| Some(self.sources.locate(place)?.to_string()),
                generated: "machines",
                warnings: &mut warnings,
            };
            checker.check(&document, &patch.root);
            apply_merge_patch(&mut document, patch.root.clone());
            remove_nulls(&mut document);
            hidden.extend(patch.encrypted.then(|| patch.root.clone()));
        }
        if let Some(version) = kubernetes_version {
            let keys = ["cluster", "kubernetesVersion"];
            apply_merge_patch(&mut document, text_patch(&keys, version));
        }
        default_endpoint_to_virtual_ip(&mut document);
        list_control_planes_in_takeover(&mut document, shared);
        if !machine.role.is_control_plane() {
            remove_control_plane_fields(&mut document);
        } else if !self.pools.is_empty() {
            let pools = self.pools_patch(shared, cluster_id, kubernetes_version, &mut hidden)?;
            apply_merge_patch(&mut document, pools);
            remove_nulls(&mut document);
        }
        if machine.role.is_control_plane() && !charts.is_empty() {
            super::charts::prepend_manifests(&mut document, charts);
        }

        let text = write(&document) + &hidden_fields_comment(&hidden);
        let config = machine_config::parse_and_validate(text.as_bytes())
            .map_err(|errors| self.trace_problems(errors, &text, &document, machine))?
            .config;
        self.check_identity(&config, &document, machine)?;
        warnings.extend(self.fixed_patch_version_warning(&config, &document));
        Ok(RenderedConfig {
            text: text.into(),
            config,
            warnings,
        })
    }

    fn fixed_patch_version_warning(
        &self,
        config: &MachineConfig,
        document: &YamlNode,
    ) -> Option<String> {
        let place = document.get("cluster")?.get("kubernetesVersion")?.place;
        let version = config.configured_kubernetes_version();
        let is_embedded = matches!(
            config.control_plane_image_source(),
            ComponentImageSource::Embedded
        );
        (is_embedded && !config.allows_any_patch()).then(|| {
            format!(
                "{}: cluster.kubernetesVersion is {version}, which an OS image with another patch \
                 version refuses; write {}",
                self.sources.locate_or_root(place),
                version.to_minor_string()
            )
        })
    }

    /// Refuses a patch that overrides a value which the cluster file sets elsewhere.
    fn check_identity(
        &self,
        config: &MachineConfig,
        document: &YamlNode,
        machine: &MachineEntry,
    ) -> Result<(), Vec<ClusterFileProblem>> {
        let overridden = [
            (
                "machine",
                "hostname",
                config.hostname().as_str() != machine.name,
            ),
            ("machine", "role", config.role() != machine.role),
            ("cluster", "name", config.cluster_name() != self.name),
        ];
        let Some((section, field, _)) = overridden.into_iter().find(|(.., differs)| *differs)
        else {
            return Ok(());
        };
        let path = DocumentPath::root().key(section).key(field);
        let place = document
            .get_path(&path)
            .map_or(GENERATED, |node| node.place);
        let error = ValueError::new("a patch cannot change this field")
            .with_hint("remove the field; the cluster file's name and machines set it");
        let location = self.sources.locate_or_root(place);
        Err(vec![location.problem(&path.to_string(), error)])
    }

    /// Moves each problem from the merged text to the patch that set the value. A problem with a
    /// generated or missing value is reported at the machine's entry.
    fn trace_problems(
        &self,
        errors: ConfigValidationErrors,
        text: &str,
        merged: &YamlNode,
        machine: &MachineEntry,
    ) -> Vec<ClusterFileProblem> {
        let written = yaml::parse(text, &mut Vec::new());
        let trace = |error: ConfigValidationError| {
            let place = SourcePosition {
                line: error.line,
                column: error.column,
            };
            let origin = written.first().and_then(|root| origin(root, merged, place));
            let location = origin.and_then(|place| self.sources.locate(place));
            let name = self.sources.locate(self.name_place);
            let location = location.or(name.filter(|_| error.path == "cluster.name"));
            let mut scrubbed = ValueError {
                message: self.scrub(error.message),
                hint: error.hint.map(|hint| self.scrub(hint)),
                conflicts_with_pod_subnet: false,
            };
            let mut manifests = self.sources.manifests.iter();
            let line = text.lines().nth(place.line.saturating_sub(1));
            if let Some((_, file)) = manifests.find(|(entry, _)| Some(*entry) == origin) {
                scrubbed.message = format!("{file}: {}", scrubbed.message);
                scrubbed.hint = Some(MANIFEST_HINT.to_owned());
            } else if line.is_some_and(has_variable) {
                scrubbed.hint = Some(VARIABLE_HINT.to_owned());
            }
            let location = location.as_ref().unwrap_or(&machine.location);
            location.problem(
                &error.path.replacen("cluster.pools.definitions", "pools", 1),
                scrubbed,
            )
        };
        errors.into_iter().map(trace).collect()
    }
}

/// Returns the settings that follow from the cluster's name and its machines' roles and IPs.
pub(super) fn generation_input(
    name: &str,
    addresses: &[(Role, std::net::IpAddr)],
) -> ClusterGenerationInput {
    // Sorted, so that moving a line of the cluster file changes no config.
    let of_role = |wanted: Role| {
        let matching = addresses.iter().filter(|(role, _)| *role == wanted);
        let sorted: BTreeSet<_> = matching.map(|(_, ip)| ip).collect();
        sorted.iter().map(ToString::to_string).collect()
    };
    ClusterGenerationInput {
        name: name.to_owned(),
        control_planes: of_role(Role::ControlPlane),
        etcd_members: of_role(Role::Etcd),
        ..ClusterGenerationInput::default()
    }
}

/// Returns a machine's config before any patch is merged.
pub(super) fn generated_fields(
    shared: &ClusterGenerationInput,
    hostname: &str,
    role: Role,
    cluster_id: &str,
) -> YamlNode {
    let hostname = hostname.to_owned();
    let text =
        render_machine_config_yaml(shared, &NodeHostnameAndRole { hostname, role }, cluster_id);
    let root = yaml::parse(&text, &mut Vec::new()).pop();
    root.unwrap_or_else(|| node_at(GENERATED, YamlValue::Map(Vec::new())))
}

/// Lists even a single control plane during a takeover. The endpoint then leads to old machines,
/// which cannot sign a new worker's certificates.
fn list_control_planes_in_takeover(document: &mut YamlNode, shared: &ClusterGenerationInput) {
    let field = |name| {
        document
            .get("cluster")
            .and_then(|cluster| cluster.get(name))
    };
    if let [address] = shared.control_planes.as_slice()
        && field("takeover").is_some()
        && field("controlPlanes").is_none()
    {
        let list = node_at(GENERATED, YamlValue::List(vec![text_patch(&[], address)]));
        apply_merge_patch(document, nest(&["cluster", "controlPlanes"], list));
    }
}

pub(super) fn text_patch(keys: &[&str], text: &str) -> YamlNode {
    let text = text.to_owned();
    nest(
        keys,
        node_at(GENERATED, YamlValue::Scalar { text, plain: false }),
    )
}

pub(super) fn write(document: &YamlNode) -> String {
    let mut out = YamlWriter::empty();
    out.write_document(document);
    out.finish()
}

/// Removes the `null` values that a patch brought along for fields that did not exist.
fn remove_nulls(node: &mut YamlNode) {
    if let YamlValue::Map(entries) = &mut node.body {
        entries.retain(|(_, value)| !value.is_null());
        entries
            .iter_mut()
            .for_each(|(_, value)| remove_nulls(value));
    }
}

/// Only control planes need `cluster.gitops`, `cluster.login` and `cluster.pools`, and an older agent refuses those fields.
fn remove_control_plane_fields(document: &mut YamlNode) {
    if let YamlValue::Map(sections) = &mut document.body {
        for (name, section) in sections {
            if let (Some("cluster"), YamlValue::Map(fields)) =
                (name.text.as_deref(), &mut section.body)
            {
                fields.retain(|(key, _)| {
                    !matches!(key.text.as_deref(), Some("gitops" | "login" | "pools"))
                });
            }
        }
    }
}

fn default_endpoint_to_virtual_ip(document: &mut YamlNode) {
    let virtual_ip = document
        .get("cluster")
        .and_then(|node| node.get("virtualIP"));
    let address = virtual_ip.and_then(|node| node.get("address").unwrap_or(node).text());
    if let Some(endpoint) = address.and_then(|text| text.parse::<Endpoint>().ok()) {
        let keys = ["cluster", "controlPlaneEndpoint"];
        fill_missing_fields(document, text_patch(&keys, &endpoint.to_string()));
    }
}

/// Finds the key or value at `place` in `written`, and returns the position of its counterpart in
/// `merged`. Both trees have the same shape.
fn origin(written: &YamlNode, merged: &YamlNode, place: SourcePosition) -> Option<SourcePosition> {
    let below = match (&written.body, &merged.body) {
        (YamlValue::Map(left), YamlValue::Map(right)) => {
            let mut pairs = left.iter().zip(right);
            pairs.find_map(|((key, value), (merged_key, merged_value))| {
                if key.place != place {
                    return origin(value, merged_value, place);
                }
                // A key keeps the position of the first patch, but its list comes from the last.
                Some(match merged_value.body {
                    YamlValue::List(_) => merged_value.place,
                    _ => merged_key.place,
                })
            })
        }
        (YamlValue::List(left), YamlValue::List(right)) => {
            let mut pairs = left.iter().zip(right);
            pairs.find_map(|(entry, merged_entry)| origin(entry, merged_entry, place))
        }
        _ => None,
    };
    below.or((written.place == place).then_some(merged.place))
}

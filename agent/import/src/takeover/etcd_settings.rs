//! Collects an old etcd member's settings from its flags, environment variables and config file.

use machine_config::ValueError;
use machine_config::checks::is_etcd_flag;
use machine_config::syntax::{DocumentPath, SourcePosition, YamlNode, YamlValue};

use super::manifest::{StaticPod, parse_flags};
use super::systemd::{self, Assignment, Service};
use super::{KubeadmCopy, list_at, text_at};
use crate::args::InputArg;
use crate::input::{InputValue, ValueOrigin};
use crate::state::ImportState;
use crate::{InputFile, documents};

pub(super) const ETCD_VARIABLE_PREFIX: &str = "ETCD_";
pub(super) const EXPERIMENTAL_PREFIX: &str = "experimental-";

/// The flags that take a duration. In etcd's config file, their values are numbers of nanoseconds.
const DURATION_FLAGS: [&str; 11] = [
    "backend-batch-interval",
    "compact-hash-check-time",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "downgrade-check-time",
    "grpc-keepalive-interval",
    "grpc-keepalive-min-time",
    "grpc-keepalive-timeout",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

/// The effective settings of an etcd member, in the form of flags.
pub(super) struct EtcdSettings {
    pub(super) flags: Vec<InputArg>,
    /// The position for findings that concern no single setting.
    pub(super) origin: ValueOrigin,
}

impl EtcdSettings {
    pub(super) fn from_pod(
        pod: &StaticPod,
        copy: &KubeadmCopy<'_>,
        state: &mut ImportState,
    ) -> Self {
        let mut settings = Self {
            flags: pod.flags(),
            origin: pod.origin(),
        };
        let variables = list_at(&pod.container, &["env"]).iter().filter_map(|node| {
            let name = text_at(node, &["name"])?;
            Some(Assignment {
                name: name.to_owned(),
                value: text_at(node, &["value"])?.to_owned(),
                origin: pod.origin_of(name, node),
            })
        });
        settings.add_variables(&variables.collect::<Vec<_>>(), state);
        settings.apply_config_file(|path| pod.host_path(path), copy, state);
        settings
    }

    /// Reads a systemd unit, an environment file or etcd's YAML config file.
    pub(super) fn from_host_file(
        file: &InputFile,
        copy: &KubeadmCopy<'_>,
        state: &mut ImportState,
    ) -> Self {
        let mut settings = Self {
            flags: Vec::new(),
            origin: ValueOrigin::Flag("--etcd-config"),
        };
        let earlier_problems = state.problems.len();
        let text = String::from_utf8_lossy(&file.bytes);
        let variables = systemd::parse_environment_file(&file.name, &text);
        if let Some(service) = Service::parse(&file.name, &text) {
            settings.add_service(service, copy, state);
        } else if variables.is_empty() {
            settings.add_config_file(file, state);
        } else {
            settings.add_environment_file(variables, state);
        }
        settings.apply_config_file(str::to_owned, copy, state);
        if settings.flags.is_empty() && state.problems.len() == earlier_problems {
            let error = ValueError::new(format!("{} has no etcd settings", file.name));
            let hint = "pass a copy of /etc/etcd.env, or the output of systemctl cat etcd";
            state.record_error(&settings.origin, error.with_hint(hint));
        }
        settings
    }

    /// Returns the last value of a setting, unless that value is empty.
    pub(super) fn get(&self, name: &str) -> Option<&InputArg> {
        let last = self.flags.iter().rfind(|flag| flag.name == name);
        last.filter(|flag| !flag.value.is_empty())
    }

    fn add_service(&mut self, service: Service, copy: &KubeadmCopy<'_>, state: &mut ImportState) {
        let mut variables = service.variables;
        for line in &service.environment_files {
            let path = line.value.trim_start_matches('-');
            match (copy.read)(path) {
                Ok(text) => variables.extend(systemd::parse_environment_file(path, text.expose())),
                Err(why) => {
                    let error = ValueError::new(format!("etcd has settings in {path}: {why}"));
                    let hint = format!(
                        "pass --file {path}=FILE, with an empty file if the machine has no such \
                         file"
                    );
                    state.record_error(&line.origin, error.with_hint(hint));
                }
            }
        }
        let command = service.command.as_ref();
        if let Some(command) = command {
            let words = systemd::expand_command(&command.value, &variables);
            let Some(arguments) = etcd_arguments(&words) else {
                let error = ValueError::new("the unit does not start a program named etcd");
                let hint = "write etcd's settings into a file as ETCD_ variables, and pass that \
                            file to --etcd-config";
                return state.record_error(&command.origin, error.with_hint(hint));
            };
            self.flags
                .extend(parse_arguments(arguments, &command.origin));
        }
        self.add_variables(&variables, state);
        report_other_variables(&variables, command.map_or("", |line| &line.value), state);
    }

    /// Without the unit, a variable that holds etcd flags, such as Debian's `DAEMON_ARGS`, is
    /// assumed to be on the command line.
    fn add_environment_file(&mut self, mut variables: Vec<Assignment>, state: &mut ImportState) {
        let mut on_command_line = Vec::new();
        for (index, variable) in variables.iter().enumerate() {
            let mut later = variables.iter().skip(index + 1);
            let flags = parse_arguments(&systemd::split_words(&variable.value), &variable.origin);
            if !variable.name.starts_with("ETCDCTL_")
                && !later.any(|other| other.name == variable.name)
                && flags.iter().any(|flag| is_etcd_flag(&flag.name))
            {
                self.flags.extend(flags);
                on_command_line.push(variable.name.clone());
            }
        }
        variables.retain(|variable| !on_command_line.contains(&variable.name));
        self.add_variables(&variables, state);
        report_other_variables(&variables, "", state);
    }

    /// Adds the last value of each `ETCD_` variable, unless a flag has that setting.
    fn add_variables(&mut self, variables: &[Assignment], state: &mut ImportState) {
        for (index, variable) in variables.iter().enumerate() {
            let Some(name) = variable.name.strip_prefix(ETCD_VARIABLE_PREFIX) else {
                continue;
            };
            let name = name.to_ascii_lowercase().replace('_', "-");
            let mut later = variables.iter().skip(index + 1);
            if !later.any(|other| other.name == variable.name) && self.get(&name).is_none() {
                self.add_if_known(&name, &variable.value, variable.origin.clone(), state);
            }
        }
    }

    /// If etcd has a config file, replaces all other settings with that file's, as etcd does.
    fn apply_config_file(
        &mut self,
        host_path: impl Fn(&str) -> String,
        copy: &KubeadmCopy<'_>,
        state: &mut ImportState,
    ) {
        let Some(flag) = self.get("config-file") else {
            return;
        };
        let (path, origin) = (host_path(&flag.value), flag.item.origin.clone());
        self.flags.retain(|flag| flag.name == "config-file");
        match (copy.read)(&path) {
            Ok(text) => {
                let file = InputFile {
                    name: path,
                    bytes: text.expose().into(),
                };
                self.add_config_file(&file, state);
            }
            Err(why) => {
                let error = ValueError::new(format!("etcd has all its settings in {path}: {why}"));
                state.record_error(&origin, error.with_hint(format!("pass --file {path}=FILE")));
            }
        }
    }

    fn add_config_file(&mut self, file: &InputFile, state: &mut ImportState) {
        for root in documents::parse_file(file, state) {
            self.add_config_fields(&root, "", &file.name, state);
        }
    }

    /// Adds each field of a mapping as the flag with the field's name after `prefix`.
    fn add_config_fields(
        &mut self,
        mapping: &YamlNode,
        prefix: &str,
        file: &str,
        state: &mut ImportState,
    ) {
        let YamlValue::Map(fields) = &mapping.body else {
            return;
        };
        for (key, node) in fields {
            let field = key.text.as_deref().unwrap_or_default();
            let name = match (prefix, field) {
                ("", "allowed-cn" | "allowed-hostname") => format!("client-cert-{field}"),
                (_, "allowed-cn" | "allowed-hostname") => format!("{prefix}cert-{field}"),
                _ => format!("{prefix}{field}"),
            };
            if matches!(node.body, YamlValue::Map(_)) {
                let is_peer = field == "peer-transport-security";
                self.add_config_fields(node, if is_peer { "peer-" } else { "" }, file, state);
                continue;
            }
            let values = std::iter::once(node).chain(node.list_entries());
            let values: Vec<_> = values.filter_map(|value| text_at(value, &[])).collect();
            let origin =
                documents::file_origin(file, "", DocumentPath::root().key(field), key.place);
            let mut value = values.join(",");
            if DURATION_FLAGS.contains(&name.trim_start_matches(EXPERIMENTAL_PREFIX))
                && value.parse::<u64>().is_ok()
            {
                value.push_str("ns");
            }
            self.add_if_known(&name, &value, origin, state);
        }
    }

    /// etcd ignores an unknown variable or config field, but does not start with an unknown flag.
    fn add_if_known(
        &mut self,
        name: &str,
        value: &str,
        origin: ValueOrigin,
        state: &mut ImportState,
    ) {
        if value.is_empty() {
            return;
        }
        // etcd ignores ETCD_VERSION, but would exit with --version.
        if name != "version" && (is_etcd_flag(name) || name == "client-cert-allowed-cn") {
            self.flags.push(new_flag(name, value, origin));
        } else {
            state.record_skipped(
                &origin,
                "the etcd on new machines has no such setting",
                "if the setting has an equivalent flag, add it to cluster.etcd.extraArgs",
            );
        }
    }
}

/// Whether the value of a boolean setting turns that setting on.
pub(super) fn is_enabled(value: &str) -> bool {
    !["false", "f", "0", "no", "n", "off"].contains(&value.to_ascii_lowercase().as_str())
}

fn parse_arguments(words: &[String], origin: &ValueOrigin) -> Vec<InputArg> {
    parse_flags(words.iter().map(|word| (word.as_str(), ())))
        .into_iter()
        .map(|(name, value, ())| new_flag(name, value, systemd::relabel(origin, name)))
        .collect()
}

/// Returns the words after the etcd program, which a wrapper such as `ionice` may precede.
fn etcd_arguments(words: &[String]) -> Option<&[String]> {
    let program = words.iter().enumerate().position(|(index, word)| {
        let previous = index.checked_sub(1).and_then(|index| words.get(index));
        let is_value = previous.is_some_and(|flag| flag.starts_with("--") && !flag.contains('='));
        word.rsplit('/').next() == Some("etcd") && !word.contains(['=', ':']) && !is_value
    })?;
    words.get(program + 1..)
}

/// Lists the variables that are neither settings of etcd or etcdctl, nor used in `command`.
fn report_other_variables(variables: &[Assignment], command: &str, state: &mut ImportState) {
    for Assignment { name, origin, .. } in variables {
        let prefixes = [ETCD_VARIABLE_PREFIX, "ETCDCTL_"];
        if !prefixes.iter().any(|prefix| name.starts_with(prefix)) && !command.contains(name) {
            state.record_skipped(
                origin,
                "environment variables for individual components are not supported",
                "use the equivalent flag in cluster.etcd.extraArgs, if there is one",
            );
        }
    }
}

pub(super) fn new_flag(name: &str, value: &str, origin: ValueOrigin) -> InputArg {
    let node = YamlNode {
        place: SourcePosition { line: 0, column: 0 },
        bytes: 0..0,
        body: YamlValue::Scalar {
            text: value.to_owned(),
            plain: false,
        },
    };
    InputArg {
        name: name.replace('_', "-"),
        value: value.to_owned(),
        item: InputValue { origin, node },
    }
}

//! Builds a component's command line from kubeadm's default arguments and the user's overrides.

use machine_config::{Arg, KubernetesVersion};

use super::gates;

/// A builder for the command-line arguments of one component.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ArgsBuilder(Vec<(String, String)>);

impl ArgsBuilder {
    /// Creates an empty argument list.
    #[must_use]
    pub(super) fn new() -> Self {
        Self::default()
    }

    /// Adds a default argument. A user argument with the same name replaces it.
    pub(super) fn add_default(&mut self, name: &str, value: impl Into<String>) {
        self.0.push((name.to_owned(), value.into()));
    }

    /// Adds a default argument if `condition` is true.
    pub(super) fn add_default_if(&mut self, condition: bool, name: &str, value: impl Into<String>) {
        if condition {
            self.add_default(name, value);
        }
    }

    /// Returns the final arguments, each as `--name=value`.
    ///
    /// The user's `extra` arguments replace all defaults with the same name. The user may repeat a
    /// name.
    #[must_use]
    pub(super) fn finish_with_user_args(
        mut self,
        extra: &[Arg],
        version: KubernetesVersion,
    ) -> Vec<String> {
        self.0
            .retain(|(name, _)| !extra.iter().any(|arg| arg.name == *name));
        let user_args = extra
            .iter()
            .map(|arg| (arg.name.clone(), arg.value.clone()));
        if gates::KUBEADM_SORTS_USER_ARGS.applies_to(version) {
            self.0.extend(user_args);
            // Sort by name only, because the order of a repeated argument matters: the first
            // service-account-issuer signs tokens.
            self.0.sort_by(|(a, _), (b, _)| a.cmp(b));
        } else {
            self.0.sort();
            self.0.extend(user_args);
        }
        self.0
            .into_iter()
            .map(|(name, value)| format!("--{name}={value}"))
            .collect()
    }
}

/// Returns the user's last value for an argument. Most programs use the last value of a repeated
/// argument.
#[must_use]
pub(super) fn last_value<'a>(extra: &'a [Arg], name: &str) -> Option<&'a str> {
    extra
        .iter()
        .rev()
        .find(|arg| arg.name == name)
        .map(|arg| arg.value.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arg(name: &str, value: &str) -> Arg {
        Arg {
            name: name.to_owned(),
            value: value.to_owned(),
        }
    }

    fn finish(version: &str) -> String {
        let mut args = ArgsBuilder::new();
        args.add_default("v", "1");
        args.add_default("issuer", "default");
        args.add_default("bind", "127.0.0.1");
        let extra = [
            arg("issuer", "second"),
            arg("issuer", "first"),
            arg("audit", "yes"),
        ];
        args.finish_with_user_args(&extra, version.parse().unwrap())
            .join(" ")
    }

    #[test]
    fn extra_args_replace_same_name_defaults_and_flags_are_sorted_on_kubernetes_1_35() {
        assert_eq!(
            finish("v1.35.0"),
            "--audit=yes --bind=127.0.0.1 --issuer=second --issuer=first --v=1"
        );
    }

    #[test]
    fn extra_args_follow_the_defaults_unsorted_from_kubernetes_1_36() {
        assert_eq!(
            finish("v1.36.0"),
            "--bind=127.0.0.1 --v=1 --issuer=second --issuer=first --audit=yes"
        );
    }
}

//! Lists the Kubernetes API resources that a minor version no longer serves, from the table that
//! `image/flags.sh` generates.

/// One line per resource: `GROUP/VERSION RESOURCE KIND MINOR…`, with the minor versions that serve
/// it.
const API_TABLE: &str = include_str!("known/apis.txt");

/// An API version of a resource that the previous Kubernetes minor version served, and this one
/// does not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovedApi {
    /// The API group and version, such as `scheduling.k8s.io/v1alpha1`.
    pub api_version: &'static str,
    /// The resource's name in API URLs.
    pub resource: &'static str,
    /// The resource's `kind` in manifests.
    pub kind: &'static str,
    /// Whether both minor versions serve the resource in another API version. If not, its objects
    /// become unreadable.
    pub has_other_version: bool,
    /// Whether the whole API version is removed, not only this resource.
    pub whole_version_removed: bool,
}

/// Returns the APIs that Kubernetes 1.`minor` removes. The list is empty if that version is not in
/// the table.
#[must_use]
pub fn removed_apis(minor: u16) -> Vec<RemovedApi> {
    let rows = |minor: u16| -> Vec<[&'static str; 3]> {
        let row = |line: &'static str| {
            let mut words = line.split(' ');
            let row = [words.next()?, words.next()?, words.next()?];
            words.any(|word| word.parse() == Ok(minor)).then_some(row)
        };
        API_TABLE.lines().filter_map(row).collect()
    };
    let (before, now) = (rows(minor.saturating_sub(1)), rows(minor));
    let group = |api_version: &'static str| api_version.split('/').next();
    let removed = before
        .iter()
        .filter(|row| !now.is_empty() && !now.contains(row));
    removed
        .map(|&[api_version, resource, kind]| RemovedApi {
            api_version,
            resource,
            kind,
            has_other_version: now.iter().any(|other| {
                (group(other[0]), other[1]) == (group(api_version), resource)
                    && before.contains(other)
            }),
            whole_version_removed: now.iter().all(|other| other[0] != api_version),
        })
        .collect()
}

/// Returns `GROUP/VERSION` and `GROUP/VERSION/KIND` for each stable API of Kubernetes 1.`minor` outside the core group.
#[must_use]
pub fn stable_api_kinds(minor: u16) -> Vec<String> {
    let kind = |line: &str| {
        let mut words = line.split(' ');
        let (api_version, kind) = (words.next()?, words.nth(1)?);
        let is_stable = !api_version.contains("alpha") && !api_version.contains("beta");
        (is_stable && words.any(|word| word.parse() == Ok(minor)))
            .then(|| [api_version.to_owned(), format!("{api_version}/{kind}")])
    };
    let all: std::collections::BTreeSet<_> = API_TABLE.lines().filter_map(kind).flatten().collect();
    all.into_iter().collect()
}

/// Whether the API group is built into Kubernetes, but Kubernetes 1.`minor` lacks this version of the kind.
#[must_use]
pub fn is_unavailable_built_in_api(minor: u16, api_version: &str, kind: &str) -> bool {
    let Some((group, _)) = api_version.split_once('/') else {
        return false;
    };
    let rows = API_TABLE.lines().filter_map(|line| {
        let mut words = line.split(' ');
        let row = (words.next()?, words.nth(1)?);
        words.any(|word| word.parse() == Ok(minor)).then_some(row)
    });
    let rows: Vec<_> = rows.collect();
    let is_in_group = |(known, _): &(&str, &str)| known.split('/').next() == Some(group);
    let is_built_in = rows.iter().any(is_in_group) || (group == "extensions" && !rows.is_empty());
    is_built_in && !rows.contains(&(api_version, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_apis_are_listed_with_and_without_their_kind() {
        let apis = stable_api_kinds(37);
        for api in [
            "apiregistration.k8s.io/v1",
            "apiregistration.k8s.io/v1/APIService",
        ] {
            assert_eq!(
                apis.iter().filter(|listed| *listed == api).count(),
                1,
                "{api}"
            );
        }
    }

    #[test]
    fn removed_api_table_marks_which_resources_have_no_other_api_version() {
        let lost = |minor| {
            let all = removed_apis(minor)
                .into_iter()
                .filter(|api| !api.has_other_version);
            all.map(|api| format!("{} {}", api.api_version, api.resource))
                .collect::<Vec<_>>()
        };
        assert_eq!(lost(36), ["scheduling.k8s.io/v1alpha1 workloads"]);
        assert_eq!(
            lost(37),
            [
                "scheduling.k8s.io/v1alpha2 podgroups",
                "scheduling.k8s.io/v1alpha2 workloads"
            ]
        );
        assert!(
            removed_apis(37)
                .iter()
                .any(|api| api.kind == "ServiceCIDR" && api.has_other_version)
        );
        assert_eq!(
            (removed_apis(35), removed_apis(38)),
            (Vec::new(), Vec::new())
        );
    }

    #[test]
    fn only_built_in_groups_of_known_versions_can_be_unavailable() {
        for (api_version, kind, is_unavailable) in [
            ("policy/v1beta1", "PodDisruptionBudget", true),
            ("policy/v1", "PodSecurityPolicy", true),
            ("extensions/v1beta1", "Ingress", true),
            ("apiregistration.k8s.io/v1beta1", "APIService", true),
            ("policy/v1", "PodDisruptionBudget", false),
            ("v1", "ConfigMap", false),
            ("gateway.networking.k8s.io/v1beta1", "Gateway", false),
        ] {
            assert_eq!(
                is_unavailable_built_in_api(37, api_version, kind),
                is_unavailable,
                "{api_version}"
            );
            assert!(!is_unavailable_built_in_api(20, api_version, kind));
        }
    }
}

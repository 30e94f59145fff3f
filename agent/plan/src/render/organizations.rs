//! The group (certificate organization) of each Kubernetes client certificate, by Kubernetes
//! version.
//!
//! Unlike the version gates, these groups also changed in patch releases. Kubernetes has been
//! moving away from `system:masters`, because the permissions of a leaked certificate in that group
//! cannot be revoked.

use machine_config::KubernetesVersion;

const MASTERS: Option<&str> = Some("system:masters");
const CLUSTER_ADMINS: Option<&str> = Some("kubeadm:cluster-admins");

/// Rows of `(minor, patch, group)`, sorted by version. The last row that is not newer than the
/// Kubernetes version applies.
type GroupsByVersion = [(u16, u16, Option<&'static str>)];

/// The group of the certificate in `admin.conf`.
pub(super) const ADMIN_CERT_GROUPS: &GroupsByVersion = &[(0, 0, MASTERS), (29, 0, CLUSTER_ADMINS)];
/// The group of the API server's client certificate for kubelets. Without a group, its permissions
/// come from a binding to its user name, which `kubeadm_cluster_objects` creates for every version.
pub(super) const API_SERVER_KUBELET_CERT_GROUPS: &GroupsByVersion = &[
    (0, 0, MASTERS),
    (29, 0, CLUSTER_ADMINS),
    (33, 12, None),
    (34, 0, CLUSTER_ADMINS),
    (34, 8, None),
    (35, 0, CLUSTER_ADMINS),
    (35, 5, None),
    (36, 0, CLUSTER_ADMINS),
    (36, 1, None),
];
/// The group of etcd client certificates. etcd itself ignores groups.
pub(super) const ETCD_CLIENT_CERT_GROUPS: &GroupsByVersion = &[(0, 0, MASTERS), (29, 0, None)];
/// The group of the certificate in `super-admin.conf`.
pub(super) const SUPER_ADMIN_CERT_GROUPS: &GroupsByVersion = &[(0, 0, MASTERS)];
/// The group of a kubelet's client certificate.
pub(super) const KUBELET_CLIENT_CERT_GROUPS: &GroupsByVersion = &[(0, 0, Some("system:nodes"))];
/// For clients that are identified by user name only and have no group.
pub(super) const NO_GROUP: &GroupsByVersion = &[];

/// Returns the organization (O) values for a certificate's subject in this Kubernetes version.
pub(super) fn cert_groups_for_version(
    table: &GroupsByVersion,
    version: KubernetesVersion,
) -> Vec<String> {
    let release = (version.minor(), version.patch());
    let row = table
        .iter()
        .rev()
        .find(|(minor, patch, _)| (*minor, *patch) <= release);
    row.and_then(|(_, _, group)| *group)
        .map(str::to_owned)
        .into_iter()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_groups_depend_on_the_kubernetes_patch_version() {
        let cases = [
            ("v1.20.2", "system:masters"),
            ("v1.28.15", "system:masters"),
            ("v1.29.0", "kubeadm:cluster-admins"),
            ("v1.33.11", "kubeadm:cluster-admins"),
            ("v1.33.12", ""),
            ("v1.34.7", "kubeadm:cluster-admins"),
            ("v1.34.8", ""),
            ("v1.35.4", "kubeadm:cluster-admins"),
            ("v1.35.5", ""),
            ("v1.36.0", "kubeadm:cluster-admins"),
            ("v1.36.1", ""),
            ("v1.37.0", ""),
        ];
        for (version, group) in cases {
            assert_eq!(
                cert_groups_for_version(API_SERVER_KUBELET_CERT_GROUPS, version.parse().unwrap())
                    .join(","),
                group,
                "{version}"
            );
        }
        assert_eq!(
            cert_groups_for_version(ETCD_CLIENT_CERT_GROUPS, "v1.28.0".parse().unwrap()),
            ["system:masters"]
        );
        assert!(
            cert_groups_for_version(ETCD_CLIENT_CERT_GROUPS, "v1.29.0".parse().unwrap()).is_empty()
        );
        assert_eq!(
            cert_groups_for_version(ADMIN_CERT_GROUPS, "v1.37.0".parse().unwrap()),
            ["kubeadm:cluster-admins"]
        );
        assert!(cert_groups_for_version(NO_GROUP, "v1.20.0".parse().unwrap()).is_empty());
    }

    #[test]
    fn certificate_group_tables_are_sorted_by_version() {
        for table in [
            ADMIN_CERT_GROUPS,
            API_SERVER_KUBELET_CERT_GROUPS,
            ETCD_CLIENT_CERT_GROUPS,
            SUPER_ADMIN_CERT_GROUPS,
            KUBELET_CLIENT_CERT_GROUPS,
            NO_GROUP,
        ] {
            assert!(table.is_sorted_by_key(|(minor, patch, _)| (*minor, *patch)));
        }
    }
}

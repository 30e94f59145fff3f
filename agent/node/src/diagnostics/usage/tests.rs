//! Tests the usage scan on a temporary directory that is laid out as `/var`.

use super::*;
use crate::diagnostics::put;

const MIB: usize = 1 << 20;

fn scan(var: &Path, mounts: &[Mount], limit: Duration) -> GetHostUsageResponse {
    scan_usage(var, &var.join("log/pods"), mounts, limit).unwrap()
}

#[test]
fn space_is_attributed_to_categories_and_pods() {
    let var = tempfile::tempdir().unwrap();
    let var = var.path();
    let snapshots = var.join("lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots");
    put(
        var.join("lib/kubelet/pods/u1/volumes/cache/big"),
        vec![1; 6 * MIB],
    );
    put(snapshots.join("7/fs/tmp/dump"), vec![1; 5 * MIB]);
    put(var.join("host/opt/data/a"), vec![1; 4 * MIB]);
    put(var.join("log/pods/shop_db-0_u1/db/0.log"), vec![1; 3 * MIB]);
    put(snapshots.join("1/fs/bin"), vec![1; MIB]);
    put(snapshots.join("2/fs/bin"), vec![1; MIB]);
    put(var.join("lib/etcd/db"), vec![1; MIB]);
    let mounts = [
        Mount {
            path: "/run/tasks/c0ffee/rootfs".into(),
            upper_directory: Some(snapshots.join("7/fs")),
            ..Mount::default()
        },
        Mount {
            path: var.join("lib/etcd"),
            file_system: "ext4".to_owned(),
            ..Mount::default()
        },
    ];
    let rows = scan(var, &mounts, TIME_LIMIT)
        .categories
        .into_iter()
        .map(|category| {
            let item = &category.largest[0];
            format!(
                "{} {} {}",
                category.name,
                item.name.replace(var.to_str().unwrap(), ""),
                item.bytes >> 20
            )
        });
    assert_eq!(
        rows.collect::<Vec<_>>(),
        [
            "pod-volumes shop/db-0 6",
            "container-layers c0ffee 5",
            "host-paths /opt/data 4",
            "pod-logs shop/db-0 3",
            "images /lib/containerd 2",
            "etcd /lib/etcd 1"
        ]
    );
}

#[test]
fn mounts_links_and_holes_add_no_space() {
    let var = tempfile::tempdir().unwrap();
    let at = |path: &str| var.path().join(path);
    for path in ["data/file", "data/a/nfs/file", "log/file"] {
        put(at(path), vec![1; MIB]);
    }
    std::fs::hard_link(at("data/file"), at("data/hard")).unwrap();
    std::os::unix::fs::symlink(at("log"), at("data/link")).unwrap();
    std::os::unix::fs::symlink(at("log"), at("lib")).unwrap();
    std::fs::File::create(at("data/sparse"))
        .unwrap()
        .set_len(1 << 30)
        .unwrap();
    let mounts = ["data/a/nfs", "log"].map(|path| Mount {
        path: at(path),
        file_system: "nfs4".to_owned(),
        ..Mount::default()
    });
    let categories = scan(var.path(), &mounts, TIME_LIMIT).categories;
    assert_eq!(
        (categories.len(), categories[0].bytes >> 20),
        (1, 1),
        "{categories:?}"
    );
}

#[test]
fn item_with_the_most_files_is_listed_even_if_it_is_small() {
    let var = tempfile::tempdir().unwrap();
    (0..6).for_each(|n| put(var.path().join(format!("big{n}")), vec![1; MIB]));
    (0..1200).for_each(|n| put(var.path().join(format!("many/{n}")), ""));
    let largest = scan(var.path(), &[], TIME_LIMIT)
        .categories
        .remove(0)
        .largest;
    assert_eq!((largest.len(), largest[5].files), (6, 1201));
}

#[test]
fn incomplete_scan_names_the_affected_categories() {
    let var = tempfile::tempdir().unwrap();
    put(
        var.path()
            .join("lib/kubelet/pods/u1")
            .join("d/".repeat(100))
            .join("file"),
        "",
    );
    for (limit, cause) in [
        (TIME_LIMIT, "nested too deeply"),
        (Duration::ZERO, "stopped after 0 s"),
    ] {
        let warnings = scan(var.path(), &[], limit).warnings;
        assert!(
            warnings[0].contains(cause) && warnings[0].ends_with("pod-volumes"),
            "{warnings:?}"
        );
    }
}

//! Tests the decisions about pools, volume groups and their settings.

use super::zfs::*;
use super::*;
use crate::extensions::ExtensionState;

const CONFIG: &str = include_str!("../../../../config/tests/documents/accepted/storage.yaml");

fn plan(text: &str) -> StoragePlan {
    let bundle = machine_config::parse_and_validate(text.as_bytes()).unwrap();
    StoragePlan::new(&bundle.config, &[])
}

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn host_id_depends_only_on_the_cluster_id_and_the_hostname() {
    let id = plan(CONFIG).zfs.host_id;
    assert_eq!(id, 0x11ad_e279);
    assert_ne!(plan(&CONFIG.replace("cp1", "cp2")).zfs.host_id, id);
    assert_ne!(plan(&CONFIG.replace("abcdef", "fedcba")).zfs.host_id, id);
}

#[test]
fn import_is_forced_only_from_an_own_or_a_configured_host_id() {
    let zfs = plan(CONFIG).zfs;
    let record = ZfsRecord {
        own_host_ids: [7].into(),
        ..ZfsRecord::default()
    };
    let owner = parse_last_owner("Last accessed by w1 (hostid=c0ffee) at noon").unwrap();
    assert!(zfs.may_force(&record, "tank", owner) && zfs.may_force(&record, "other", 7));
    assert!(!zfs.may_force(&record, "other", owner) && !zfs.may_force(&record, "tank", 8));
    assert_eq!(parse_last_owner("imported on w1 (hostid: 0x7)"), None);
}

#[test]
fn listed_and_recorded_pools_are_expected_unless_ignored() {
    let (zfs, mut record) = (plan(CONFIG).zfs, ZfsRecord::default());
    assert_eq!(zfs.expected_pools(&record), set(&["tank"]));
    for name in parse_importable_pools("  pool: lost\n    id: 1\n\n  pool: seen\n") {
        record.pools.insert(name, BTreeSet::new());
    }
    assert_eq!(zfs.expected_pools(&record), set(&["seen", "tank"]));
}

#[test]
fn path_is_missing_until_its_own_dataset_is_mounted() {
    let (zfs, mut record) = (plan(CONFIG).zfs, ZfsRecord::default());
    let blocked = parse_mounts("machined-pool-missing /var/tank fuse ro 0 0\n");
    assert_eq!(
        zfs.missing_paths(&record, "tank", &blocked),
        set(&["/var/tank"])
    );
    record.pools.insert(
        "tank".to_owned(),
        set(&["/var/tank", "/var/tank/a b", "/var/tank/db"]),
    );
    let mounts = parse_mounts("tank /var/tank zfs rw 0 0\ntank/a /var/tank/a\\040b zfs rw 0 0\n");
    assert_eq!(
        zfs.missing_paths(&record, "tank", &mounts),
        set(&["/var/tank/db"])
    );
}

#[test]
fn locked_dataset_should_be_mounted_but_legacy_and_noauto_datasets_should_not() {
    let datasets = parse_datasets(
        "t/a\ton\toff\tunavailable\tfile:///var/key\t/var/a\nt/b\ton\toff\t-\tnone\tlegacy\n\
         t/c\tnoauto\toff\t-\tnone\t/var/c\nt/volume\t-\t-\tunavailable\tprompt\t-\n",
    );
    let paths: Vec<_> = datasets
        .iter()
        .map(|one| one.mount_point.as_deref())
        .collect();
    assert_eq!(paths, [Some("/var/a"), None, None, None]);
    assert!(datasets[0].is_locked && datasets[0].has_key_location);
    assert!(datasets[3].is_locked && !datasets[3].has_key_location);
}

#[test]
fn missing_storage_taints_the_node_and_a_warning_does_not() {
    let mut state = ExtensionState::default();
    state
        .storage
        .problems
        .push(StorageProblem::warning("a", "", ""));
    assert!(!state.facts().is_incomplete);
    state
        .storage
        .problems
        .push(StorageProblem::missing("b", "", ""));
    assert!(state.facts().is_incomplete);
}

#[test]
fn volume_group_must_be_present_complete_and_unique() {
    let listing = "  data      0\n  partial   1\n  twin      0\n  twin      0\n";
    assert_eq!(check_volume_group("data", listing), Ok(()));
    for (name, why) in [
        ("dat", "no device"),
        ("partial", "lacks 1"),
        ("twin", "several"),
    ] {
        assert!(check_volume_group(name, listing).unwrap_err().contains(why));
    }
}

#[test]
fn lvm_activates_only_listed_groups_and_rejects_the_devices_of_pods() {
    let text = plan(CONFIG).lvm_conf.unwrap();
    for expected in [
        "activation/auto_activation_volume_list = [\"data\"]\n",
        "[\"a|^/dev/loop7$|\", \"r|^/dev/disk/by-id/nvme-eui[.].*$|\", ",
        "devices/issue_discards = 1\n",
        "activation/activation_mode = \"complete\"\n",
    ] {
        assert!(text.contains(expected), "{text}");
    }
    let shipped = include_str!("../../../../../image/extensions/lvm/files/etc/lvm/lvmlocal.conf");
    for entry in settings::POD_DEVICES.map(|path| settings::filter_entry('r', path)) {
        assert!(text.contains(&entry) && shipped.contains(&entry), "{entry}");
    }
    // An upgrade must not hide a machine's own groups on these devices.
    for own in ["r|^/dev/loop", "r|^/dev/drbd", "iscsi"] {
        assert!(!text.contains(own) && !shipped.contains(own), "{own}");
    }
}

#[test]
fn multipath_settings_are_rendered_in_their_sections() {
    let text = plan(CONFIG).multipath_conf.unwrap();
    for expected in [
        "defaults {\n  find_multipaths \"no\"\n}\n",
        "  product \"LUN\"\n  no_path_retry \"queue\"\n}\n}\n",
        "}\n  wwid \"^eui\"\n}\nblacklist_exceptions {\ndevice {\n",
    ] {
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!(settings::multipath_conf(&Default::default()), None);
}

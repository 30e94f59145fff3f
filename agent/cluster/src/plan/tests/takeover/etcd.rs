use super::*;
use crate::survey::takeover::MemberSettings;

const GIB: u64 = 1 << 30;

/// Returns Kubespray's default layout, in which etcd has no pods and its members have other names.
fn with_host_etcd() -> World {
    let mut world = World::taking_over("c1");
    for index in 0..3 {
        let (etcd, name) = (world.etcd(), format!("etcd{}", index + 1));
        etcd.members[index].name.clone_from(&name);
        etcd.member_settings.insert(name, MemberSettings::default());
    }
    for node in &mut world.live().nodes {
        let servers = "https://192.0.2.1:2379,https://192.0.2.2:2379,https://192.0.2.3:2379";
        let flags = node.flags.get_mut("kube-apiserver").unwrap();
        flags.push(("etcd-servers".to_owned(), servers.to_owned()));
    }
    world.copy_lists();
    world
}

#[test]
fn etcd_as_a_host_service_joins_with_a_warning() {
    let world = with_host_etcd();
    assert_eq!(world.steps(), JOIN_C1);
    assert_eq!(world.plan().unlisted, Vec::<String>::new());
    let warning = world.warning_with("ETCD_FORCE_NEW_CLUSTER");
    assert!(warning.contains("c-old1, c-old2, c-old3"), "{warning}");
}

#[test]
fn settings_of_a_host_service_come_from_the_member() {
    let mut world = with_host_etcd();
    let settings = MemberSettings {
        quota_bytes: Some(8 << 30),
        flags: vec![("force-new-cluster".to_owned(), "true".to_owned())],
    };
    world
        .etcd()
        .member_settings
        .insert("etcd2".into(), settings);
    assert_eq!(world.blockers(), [TakeoverEtcd]);
    assert_eq!(world.plan().blockers[0].machine.as_deref(), Some("c-old2"));
    assert!(world.warning_with("(8589934592)").starts_with("c-old2"));
}

#[test]
fn authentication_and_plain_peer_urls_each_give_one_blocker() {
    type Case = (&'static str, fn(&mut LiveEtcd));
    let cases: [Case; 2] = [
        ("auth disable", |etcd| etcd.has_authentication = true),
        ("--peer-urls https://192.0.2.1:2380", |etcd| {
            etcd.members[0].peer_urls = vec!["http://192.0.2.1:2380".to_owned()]
        }),
    ];
    for (next, change) in cases {
        let mut world = with_host_etcd();
        change(world.etcd());
        assert_eq!(world.blockers(), [TakeoverEtcd], "{next}");
        assert!(world.plan().blockers[0].next.contains(next));
    }
}

#[test]
fn responding_member_on_a_second_network_is_updated_instead_of_removed() {
    for (silent, suggests_removal) in [("", false), ("timeout", true)] {
        let mut world = with_host_etcd();
        let member = &mut world.etcd().members[0];
        member.peer_urls = vec!["https://198.51.100.1:2380".to_owned()];
        member.silent = silent.to_owned();
        world.copy_lists();
        let blockers = world.plan().blockers;
        let found = blockers.iter().find(|one| one.kind == TakeoverMachines);
        let next = &found.unwrap().next;
        assert!(next.contains("--peer-urls https://NODE_IP:2380"), "{next}");
        assert_eq!(next.contains("member remove"), suggests_removal, "{next}");
    }
}

#[test]
fn member_on_an_old_worker_allows_a_join() {
    let mut world = with_host_etcd();
    world.takeover().settings.section.machines[2].role = machine_config::Role::Worker;
    let node = &mut world.live().nodes[2];
    (node.summary.control_plane, node.api_server) = (false, None);
    node.flags.clear();
    world.copy_lists();
    assert_eq!(world.blockers(), []);
    assert_eq!(world.steps(), JOIN_C1);
}

#[test]
fn keys_of_other_programs_warn_without_blocking() {
    let mut world = World::taking_over("c1");
    world.etcd().other_keys = vec!["/calico/".to_owned()];
    assert_eq!(world.steps(), JOIN_C1);
    world.warning_with("/calico/");
}

#[test]
fn database_must_fit_the_etcd_partition_twice() {
    for (database, disk, is_blocked) in [
        (GIB, 11 * GIB, false),
        (3 * GIB, 76 * GIB, true),
        (3 * GIB, 77 * GIB, false),
        (8 * GIB, 1000 * GIB, true),
    ] {
        let mut world = World::taking_over("c1");
        world.extend_config("etcd: {extraArgs: {quota-backend-bytes: '17179869184'}}");
        world.etcd().database_bytes = database;
        world.install_disk("c1", disk);
        assert_eq!(world.blockers().len(), usize::from(is_blocked), "{disk}");
    }
}

#[test]
fn unknown_disk_is_compared_with_the_smallest_partition() {
    let mut world = World::taking_over("c1");
    let before = world.plan().warnings;
    world.etcd().database_bytes = GIB;
    assert_eq!(world.plan().warnings, before);
    world.etcd().database_bytes = 3 * GIB / 2;
    assert_eq!(world.steps(), JOIN_C1);
    assert!(world.warning_with("partition of c1").contains("44 GiB"));
    world.survey.machines.clear();
    world.warning_with("partition of a new control plane");
}

#[test]
fn etcd_volume_replaces_the_partition() {
    for (size, expected) in [("2GB", vec![TakeoverEtcd]), ("8GB", vec![])] {
        let mut world = World::taking_over("c1");
        let fields = format!(
            "hostname: c1, volumes: [{{name: etcd, mountPath: /var/lib/etcd, \
             disk: {{serial: S1}}, size: {size}}}]"
        );
        world.takeover().settings.config = parse(&CONFIG.replace("hostname: c1", &fields));
        world.etcd().database_bytes = 3 * GIB / 2;
        world.install_disk("c1", 11 * GIB);
        assert_eq!(world.blockers(), expected, "{size}");
    }
}

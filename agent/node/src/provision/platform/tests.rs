//! Runs the platform service against a server on the loopback interface. Even the "vendor" addresses
//! belong to the test.

mod fixture;

use std::io::Write;
use std::time::Duration;

use data_encoding::BASE64;
use machine_config::parse_cloud_init_network_config;
use machine_plan::facts::PlatformFacts;
use serde_json::json;

use self::fixture::{TestMachine, write};
use super::error::MetadataError;
use super::http_client::Document;
use super::{Platform, VendorAddresses, config_drive, openstack, platform_conditions, user_data};
use crate::testing::cluster::cluster;
use crate::time::now_ms;

const METADATA: &str = "GET /hetzner/v1/metadata";
const USER_DATA: &str = "GET /hetzner/v1/userdata";
const HETZNER_DOCUMENT: &str = "
instance-id: 5000000042
hostname: CP1.example.com
availability-zone: fsn1-dc14
public-ipv4: 203.0.113.7
network-config:
  version: 1
  config:
  - type: physical
    mac_address: 96:00:00:12:34:56
    subnets:
    - {type: dhcp, ipv4: true}
    - {address: '2001:db8::1/64', gateway: 'fe80::1', ipv6: true, dns_nameservers: ['2001:db8::53']}
";

async fn hetzner() -> TestMachine {
    let machine = TestMachine::start("sys_vendor", "Hetzner").await;
    machine.respond(METADATA, 200, HETZNER_DOCUMENT);
    machine
}

fn bundle() -> String {
    let issued = cluster().machine("cp1");
    [
        issued.certificate_pem.as_str(),
        cluster().authority.certificate_pem(),
        issued.key.expose(),
    ]
    .join("\n")
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn hetzner_instance_is_stored_and_later_boots_send_no_request() {
    let machine = hetzner().await;
    let facts = machine.boot(true).await;
    assert_eq!(
        machine.messages(),
        [
            "hetzner: instance hcloud://5000000042, hostname cp1, zone fsn1-dc14, public address 203.0.113.7"
        ]
    );
    assert_eq!(facts.region.as_deref(), Some("fsn1"));
    let network = parse_cloud_init_network_config(machine.network().as_bytes()).unwrap();
    assert!(network.interfaces[0].dhcp && network.nameservers.is_empty());
    assert_eq!(
        network.interfaces[0].addresses[0].to_string(),
        "2001:db8::1/64"
    );
    assert_eq!(machine.boot(false).await, facts);
    assert_eq!(machine.requests().len(), 1);
}

#[tokio::test]
async fn aws_requests_carry_a_session_token() {
    let machine = TestMachine::start("bios_vendor", "Amazon EC2").await;
    machine.respond("PUT /latest/api/token", 200, "abc==");
    machine.respond("GET /latest/meta-data/instance-id", 200, "i-0123");
    machine.respond(
        "GET /latest/meta-data/placement/availability-zone",
        200,
        "eu-west-1a",
    );
    machine.respond("GET /latest/user-data", 200, &bundle());
    assert_eq!(
        machine.boot(true).await.provider_id.unwrap(),
        "aws:///eu-west-1a/i-0123"
    );
    machine.source().read_bundle().await.unwrap();
    for request in machine.requests() {
        assert_eq!(
            request.contains("x-aws-ec2-metadata-token: abc=="),
            request.starts_with("GET"),
            "{request}"
        );
    }
}

#[tokio::test]
async fn gcp_provider_id_has_the_project_id_and_the_short_zone() {
    let machine = TestMachine::start("product_name", "Google Compute Engine").await;
    machine.respond(
        "GET /computeMetadata/v1/project/project-id",
        200,
        "example.com:shop",
    );
    machine.respond(
        "GET /computeMetadata/v1/instance/zone",
        200,
        "projects/12/zones/us-east1-b",
    );
    machine.respond("GET /computeMetadata/v1/instance/name", 200, "cp1");
    let facts = machine.boot(true).await;
    assert_eq!(
        facts.provider_id.unwrap(),
        "gce://example.com:shop/us-east1-b/cp1"
    );
    assert_eq!(facts.region.unwrap(), "us-east1");
    assert!(machine.requests()[0].contains("metadata-flavor: Google"));
}

#[tokio::test]
async fn azure_gets_one_readiness_report() {
    let machine = TestMachine::start("chassis_asset_tag", "7783-7084-3265-9085-8269-3286-77").await;
    let id = "/subscriptions/1/resourceGroups/Shop/providers/Microsoft.Compute/virtualMachines/CP1";
    let document =
        json!({ "compute": { "resourceId": id, "location": "WestEurope", "zone": "2" } });
    machine.respond(
        "GET /metadata/instance?api-version=2021-01-01",
        200,
        &document.to_string(),
    );
    let goal_state = "\u{feff}<?xml version=\"1.0\"?><GoalState><Version>1</Version><Incarnation>3</Incarnation>\
        <Container><ContainerId>c</ContainerId><RoleInstanceList><RoleInstance><InstanceId>a&amp;b</InstanceId>\
        </RoleInstance></RoleInstanceList></Container></GoalState>";
    machine.respond("GET /machine/?comp=goalstate", 200, goal_state);
    machine.respond("POST /machine?comp=health", 200, "");
    machine.boot(true).await;
    let facts = machine.boot(false).await;
    assert_eq!(
        facts.provider_id.unwrap(),
        format!("azure://{}", id.replace("Shop", "shop"))
    );
    assert_eq!(facts.zone.unwrap(), "westeurope-2");
    let requests = machine.requests();
    assert_eq!(requests.len(), 3);
    assert!(requests[2].contains("<InstanceId>a&amp;b</InstanceId><Health><State>Ready"));
}

#[tokio::test]
async fn invalid_values_reach_neither_the_facts_nor_the_console() {
    let machine = TestMachine::start("product_name", "OpenStack Nova").await;
    let path = "GET /openstack/latest/meta_data.json";
    let bad = "x\n\u{1b}[2J --injected";
    machine.respond(path, 200, &json!({ "uuid": bad }).to_string());
    assert_eq!(
        machine.source().read_instance().await.err(),
        Some(MetadataError::Invalid("instance ID"))
    );
    machine.respond(
        path,
        200,
        &json!({ "uuid": "a-b", "hostname": bad, "availability_zone": bad }).to_string(),
    );
    machine.respond("GET /openstack/latest/network_data.json", 200, bad);
    machine.respond("GET /latest/meta-data/public-ipv4", 200, bad);
    let facts = machine.boot(true).await;
    let messages = machine.messages();
    assert_eq!(messages[4..], ["openstack: instance openstack:///a-b"]);
    assert!(!format!("{facts:?} {messages:?}").contains("injected"));
}

#[tokio::test]
async fn openstack_retries_the_floating_ip_only_after_a_temporary_failure() {
    let machine = TestMachine::start("product_name", "OpenStack Nova").await;
    machine.respond(
        "GET /openstack/latest/meta_data.json",
        200,
        r#"{"uuid": "a-b"}"#,
    );
    for (status, is_final) in [
        (404, true),
        (500, true),
        (429, false),
        (503, false),
        (0, false),
    ] {
        machine.respond("GET /latest/meta-data/public-ipv4", status, "");
        let result = machine.source().read_instance().await;
        assert_eq!(result.is_ok(), is_final, "{status}");
    }
}

#[test]
fn openstack_network_is_stored_only_if_it_is_static_and_supported() {
    let convert = |link: &str, network: &str| {
        let data = json!({
            "links": [{ "id": "tap0", "type": link, "ethernet_mac_address": "FA:16:3E:00:00:01", "mtu": 1450 }],
            "networks": [{
                "link": "tap0", "type": network, "ip_address": "2001:db8::5", "netmask": "ffff:ffff:ffff:ffff::",
                "routes": [{ "network": "::", "netmask": "::", "gateway": "2001:db8::1" }],
            }],
            "services": [{ "type": "dns", "address": "2001:db8::53" }],
        });
        openstack::convert_network_data(data.to_string().as_bytes(), &[])
    };
    let text = convert("ovs", "ipv6").unwrap().unwrap();
    let network = parse_cloud_init_network_config(text.as_bytes()).unwrap();
    let nic = &network.interfaces[0];
    assert_eq!(nic.addresses[0].to_string(), "2001:db8::5/64");
    assert_eq!(nic.routes[0].to.to_string(), "::/0");
    assert_eq!((nic.mtu, network.nameservers.len()), (Some(1450), 1));
    assert_eq!(convert("ovs", "ipv4_dhcp"), Ok(None));
    assert_eq!(convert("bond", "ipv6"), Err(MetadataError::UnsupportedLink));
}

#[test]
fn openstack_network_keeps_dhcp_if_the_lease_has_the_static_address() {
    let data = json!({
        "links": [{ "id": "tap0", "type": "ovs", "ethernet_mac_address": "fa:16:3e:00:00:01" }],
        "networks": [{ "link": "tap0", "type": "ipv4", "ip_address": "192.0.2.5", "netmask": "255.255.255.0" }],
    });
    let convert = |leased: &str| {
        openstack::convert_network_data(data.to_string().as_bytes(), &[leased.to_owned()]).unwrap()
    };
    assert_eq!(convert("192.0.2.5"), None);
    assert!(convert("192.0.2.6").unwrap().contains("192.0.2.5"));
}

#[test]
fn config_drive_reader_rejects_symlinks_directories_and_oversized_files() {
    let drive = tempfile::tempdir().unwrap();
    let root = drive.path();
    write(&root.join("latest/good"), "text");
    write(&root.join("latest/large"), &"x".repeat(2 << 20));
    std::os::unix::fs::symlink("latest", root.join("link")).unwrap();
    assert_eq!(
        config_drive::read_file(root, "latest/good")
            .unwrap()
            .unwrap()
            .as_slice(),
        b"text"
    );
    assert!(
        config_drive::read_file(root, "latest/missing")
            .unwrap()
            .is_none()
    );
    for path in ["link/good", "latest", "latest/large"] {
        assert!(config_drive::read_file(root, path).is_err(), "{path}");
    }
}

#[tokio::test]
async fn unknown_or_disabled_platform_gets_no_request_and_stores_nothing() {
    let disabled = hetzner().await;
    disabled.write("credentials/machined.platform", "none");
    for machine in [disabled, TestMachine::start("sys_vendor", "QEMU").await] {
        assert_eq!(machine.boot(true).await.provider_id, None);
        assert!(machine.requests().is_empty() && machine.messages().is_empty());
        assert!(!machine.path("record").exists());
        machine.write("credentials/machined.platform", "aws\n");
        assert_eq!(machine.source().platform, Platform::Aws);
    }
}

#[tokio::test]
async fn vendor_addresses_are_used_only_if_the_url_credential_is_absent() {
    let mut machine = hetzner().await;
    let url: &str = machine.url.clone().leak();
    machine.environment.vendor_addresses = Some(VendorAddresses {
        metadata_url: url,
        azure_wire_server_url: url,
        metadata_endpoints: &[],
        time_servers: |_| &["ntp.example"],
    });
    assert!(machine.source().time_servers.is_empty());
    let credential = machine.path("credentials/machined.metadata_url");
    for malformed in [
        "",
        "http://",
        "http://name.example",
        "https://192.0.2.1",
        "http://192.0.2.1/a b",
    ] {
        write(&credential, malformed);
        assert!(machine.environment.detect().is_err(), "{malformed}");
    }
    std::fs::remove_file(&credential).unwrap();
    std::os::unix::fs::symlink("missing", &credential).unwrap();
    machine.boot(true).await;
    assert!(machine.requests().is_empty());
    assert!(machine.messages()[0].starts_with("cloud metadata is disabled"));
    std::fs::remove_file(&credential).unwrap();
    assert_eq!(machine.boot(true).await.time_servers, ["ntp.example"]);
}

#[tokio::test]
async fn upgraded_machine_reads_only_the_provider_id_and_only_on_request() {
    let machine = hetzner().await;
    let service = machine.open(false);
    let idle = tokio::time::timeout(Duration::from_millis(200), service.read_instance(|| false));
    assert!(idle.await.is_err() && machine.requests().is_empty());
    let facts = machine.boot(false).await;
    let expected = PlatformFacts {
        provider_id: Some("hcloud://5000000042".to_owned()),
        metadata_endpoints: facts.metadata_endpoints.clone(),
        ..PlatformFacts::default()
    };
    assert_eq!(facts, expected);
    assert_eq!(machine.network(), "");
}

#[tokio::test]
async fn cloned_disk_never_uses_the_originals_provider_id() {
    let machine = hetzner().await;
    machine.boot(true).await;
    machine.write("dmi/product_uuid", "clone");
    machine.open(false);
    assert_eq!(machine.facts().provider_id, None);
    assert!(machine.facts().awaits_provider_id);
    machine.respond(METADATA, 200, "instance-id: 43");
    assert_eq!(
        machine.boot(false).await.provider_id.unwrap(),
        "hcloud://43"
    );
    assert_eq!(machine.network(), "");
}

#[tokio::test]
async fn machine_that_was_configured_before_the_first_response_keeps_its_seeds_network() {
    let machine = hetzner().await;
    machine.open(true);
    machine.write("network", "from the seed");
    assert_eq!(machine.boot(false).await.zone.unwrap(), "fsn1-dc14");
    assert_eq!(machine.network(), "from the seed");
}

#[tokio::test]
async fn each_unusable_response_has_its_own_error() {
    let machine = hetzner().await;
    let source = machine.source();
    let (large, huge) = ("x".repeat(66_000), "x".repeat(2 << 20));
    let bomb = BASE64.encode(&gzip(huge.as_bytes()));
    let with_ca_key = [bundle().as_str(), cluster().authority.key_pem().expose()].join("\n");
    let redirect = MetadataError::Status {
        status: 302,
        path: "hetzner/v1/userdata",
    };
    for (status, body, expected) in [
        (404, "", MetadataError::NoUserData),
        (204, "", MetadataError::EmptyUserData),
        (200, " \n", MetadataError::EmptyUserData),
        (429, "", MetadataError::Throttled),
        (302, "", redirect),
        (0, "", MetadataError::Unreachable(source.url.address)),
        (200, large.as_str(), MetadataError::UserDataTooLarge),
        (200, huge.as_str(), MetadataError::UserDataTooLarge),
        (200, bomb.as_str(), MetadataError::UserDataTooLarge),
        (200, "#cloud-config\nusers: []", MetadataError::CloudInit),
        (200, with_ca_key.as_str(), MetadataError::CaKey),
        (200, cluster().control_plane.as_str(), MetadataError::CaKey),
        (200, cluster().worker.as_str(), MetadataError::MachineConfig),
        (200, "cp1.enrolment", MetadataError::NotABundle),
    ] {
        machine.respond(USER_DATA, status, body);
        assert_eq!(source.read_bundle().await, Err(expected));
    }
}

#[test]
fn bundle_is_accepted_in_every_encoding_until_it_expires() {
    let text = bundle();
    let base64 = |bytes: &[u8]| data_encoding::BASE64_MIME.encode(bytes).into_bytes();
    let plain = text.as_bytes();
    for encoded in [
        plain.to_vec(),
        gzip(plain),
        base64(plain),
        base64(&base64(&gzip(plain))),
    ] {
        let extract = |now| user_data::extract_bundle(Document::new(encoded.clone()), now);
        assert_eq!(extract(now_ms() / 1000).unwrap().expose(), text);
        assert_eq!(extract(i64::MAX), Err(MetadataError::ExpiredBundle));
    }
}

#[tokio::test]
async fn throttling_is_reported_once_and_retried_until_the_bundle_arrives() {
    let machine = hetzner().await;
    machine.respond(USER_DATA, 429, "");
    let service = machine.open(true);
    service.read_instance(|| true).await;
    let recover = async {
        while machine.requests().len() < 3 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        machine.respond(USER_DATA, 200, &bundle());
    };
    let both = async { tokio::join!(service.wait_for_bundle(|_| Ok(())), recover) };
    tokio::time::timeout(Duration::from_secs(60), both)
        .await
        .unwrap();
    let expected = [
        "hetzner: the metadata service is throttling requests; retrying less often",
        "hetzner: using the enrolment bundle from the user data",
    ];
    assert_eq!(machine.messages()[1..], expected);
}

#[test]
fn conditions_name_a_missing_tunnel_and_a_missing_provider_id() {
    let objects = |provider: &str, tunnel: &str, platform: Option<&str>, has_peers: bool| {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: worker, hostname: w1, cloudProvider: {provider}}}\n\
             cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: api.example, kubernetesVersion: v1.37.0, \
             networkAddon: {{type: bridge, tunnel: {tunnel}}}}}\n"
        );
        let config = machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config;
        let facts = PlatformFacts {
            name: platform.map(str::to_owned),
            awaits_provider_id: platform.is_some(),
            ..PlatformFacts::default()
        };
        let conditions = platform_conditions(&config, &facts, has_peers).into_iter();
        conditions
            .map(|condition| condition.object)
            .collect::<Vec<_>>()
    };
    assert_eq!(objects("none", "none", Some("aws"), true), ["platform"]);
    assert!(objects("none", "wireguard", Some("aws"), true).is_empty());
    assert!(objects("none", "none", Some("aws"), false).is_empty());
    assert_eq!(
        objects("external", "wireguard", Some("aws"), true),
        ["provider ID"]
    );
    assert!(objects("external", "none", None, true).is_empty());
}

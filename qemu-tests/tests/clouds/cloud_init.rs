//! Checks the mocks with clients other than the agent, so that the two cannot share a misreading.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::TestDir;
use qemu_tests::netns::Net;
use serde_json::{Value, json};

use crate::mock::{Mock, openstack};
use crate::network::{guest_mac, isolated};
use crate::platform::Platform;
use crate::process::sh;

const USER_DATA: &str = "first line\nsecond \"line\"\n";

#[test]
fn cloud_init_reads_every_service() -> anyhow::Result<()> {
    with_network("services", |home| {
        for platform in Platform::ALL {
            let mock = Mock::start(platform, Some(USER_DATA.as_bytes()), home)?;
            assert_eq!(
                read(platform.name(), &mock.url(), &mock.url())?,
                expected(platform)
            );
            assert_eq!(
                mock.responses_to("comp=health"),
                usize::from(platform == Platform::Azure)
            );
            mock.ensure_no_request_was_rejected()?;
        }
        Ok(())
    })
}

#[test]
fn cloud_init_reads_the_config_drive() -> anyhow::Result<()> {
    with_network("drive", |home| {
        let iso = openstack::create_config_drive(home, USER_DATA)?
            .display()
            .to_string();
        assert_eq!(
            sh(r#"blkid -p -o value -s LABEL "$1""#, &[&iso])?,
            "config-2\n"
        );
        sh(
            r#"xorriso -osirrox on -indev "$1" -extract / "$1.files""#,
            &[&iso],
        )?;
        let mut expected = expected(Platform::OpenStack);
        expected["subnets"][0] = "198.51.100.7/24".into();
        assert_eq!(read("config-drive", &format!("{iso}.files"), "")?, expected);
        Ok(())
    })
}

#[test]
fn guard_keeps_cloud_init_from_a_second_mock() -> anyhow::Result<()> {
    with_network("guard", |home| {
        let start = || Mock::start(Platform::Hetzner, None, home);
        let (first, second) = (start()?, start()?);
        for (allowed, event) in [(first.url(), "connect"), (String::new(), "getaddrinfo")] {
            let error = read("hetzner", &second.url(), &allowed).unwrap_err();
            ensure!(
                error
                    .to_string()
                    .contains(&format!("guard: refused socket.{event}")),
                error
            );
        }
        assert_eq!(second.connections(), 0);
        Ok(())
    })
}

#[test]
fn mocks_reject_requests_that_break_the_protocol() -> anyhow::Result<()> {
    use Platform::{Aws, Azure, Gcp, Hetzner, OpenStack};
    let report = "-H x-ms-version:2012-11-30 -H content-type:text/xml -d <Health><State>Ready</State></Health>";
    let leaf = "metadata/instance/compute/userData?api-version=2021-01-01";
    let cases = [
        (Hetzner, "hetzner/v1/userdata", "-X PUT", "405"),
        (OpenStack, "openstack/latest/user_data", "-H Host:", "400"),
        (Aws, "latest/user-data", "", "401"),
        (Aws, "latest/api/token", "-X PUT", "400"),
        (Gcp, "computeMetadata/v1/instance/id", "", "403"),
        (Azure, "metadata/instance?api-version=2021-01-01", "", "400"),
        (Azure, "metadata/instance", "-H Metadata:true", "400"),
        (Azure, leaf, "-H Metadata:true", "400"),
        (Azure, "machine/?comp=goalstate", "", "400"),
        (Azure, "machine?comp=health", report, "400"),
    ];
    with_network("strict", |home| {
        for (platform, path, options, status) in cases {
            let mock = Mock::start(platform, None, home)?;
            let curl = r#"curl -qs --noproxy '*' -o /dev/null -w '%{http_code}' "$1/$2" $3"#;
            assert_eq!(sh(curl, &[&mock.url(), path, options])?, status, "{path}");
            assert!(mock.ensure_no_request_was_rejected().is_err());
        }
        Ok(())
    })
}

fn expected(platform: Platform) -> Value {
    let zone = platform.zone();
    let mut expected = match platform {
        Platform::Hetzner => json!({
            "id": 4_815_162_342_u64, "hostname": "instance-7", "zone": zone,
            "subnets": ["dhcp", "2001:db8:7::7/64"],
        }),
        Platform::Aws => json!({"id": "i-1234567890abcdef0", "zone": zone}),
        Platform::OpenStack => json!({
            "id": "0b7e6f52-3c1d-4a89-9e40-5d2f8c6a1b73", "hostname": "instance-7.novalocal",
            "zone": zone, "subnets": ["dhcp4", "2001:db8:7::7/64"],
        }),
        Platform::Gcp => json!({"id": "3141592653589793238", "zone": zone}),
        Platform::Azure => json!({"hostname": "instance-7"}),
    };
    expected["user_data"] = USER_DATA.into();
    expected
}

/// Runs `cloud_init.py` with the unpacked Python, and without the host's proxy settings.
fn read(reader: &str, source: &str, allowed_url: &str) -> anyhow::Result<Value> {
    let root = std::env::var("CLOUD_INIT_ROOT")
        .context("CLOUD_INIT_ROOT is not set: run `just e2e clouds`")?;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clouds/cloud_init.py");
    let python = r#"lib=$1/usr/lib/x86_64-linux-gnu
        exec env -i PYTHONHOME="$1/usr" ALLOWED_URL="$2" GUEST_MAC="$3" \
            "$lib/ld-linux-x86-64.so.2" --library-path "$lib" "$1/usr/bin/python3" -sP "$4" "$5" "$6""#;
    let output = sh(
        python,
        &[&root, allowed_url, &guest_mac(), script, reader, source],
    )?;
    Ok(serde_json::from_str(&output)?)
}

fn with_network(
    name: &str,
    test: impl FnOnce(&Path) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    let (test_dir, _net) = (TestDir::new(&format!("cloud-mock-{name}"))?, Net::new()?);
    isolated(|| test(test_dir.path()))?;
    test_dir.done();
    Ok(())
}

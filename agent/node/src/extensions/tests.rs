//! Tests the store of extensions and the boot entries that name them, with a crash at every step.

use std::path::Path;

use aws_lc_rs::signature::Ed25519KeyPair;
use machine_plan::extensions::ExtensionSet;
use machine_plan::health::snapshot::GatewayAndPeerReachability;
use machine_plan::health::snapshot::HealthSnapshot;
use machine_plan::upgrade::boot_entries::{self, BootEntry, BootTarget};

use super::*;
use crate::durable::{self, steps};
use crate::testing::cluster::cluster;
use crate::testing::extensions::{public_key_pem, signed_extension};
use crate::upgrade::{boot_loader, extension_boot};

const IMAGE: &[u8] = b"a file system";

struct Fixture {
    directory: tempfile::TempDir,
    store: ExtensionStore,
    keys: TrustedKeys,
    zfs: VerifiedExtension,
}

fn fixture() -> Fixture {
    let (directory, key) = (
        tempfile::tempdir().unwrap(),
        Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap(),
    );
    let roots = directory.path().join("roots.pem");
    durable::write_atomically(&roots, public_key_pem(&key).as_bytes(), 0o600).unwrap();
    let bundle = machine_config::parse_and_validate(cluster().control_plane.as_bytes()).unwrap();
    let keys = TrustedKeys::read(&roots, 0, &bundle.config);
    Fixture {
        store: ExtensionStore::new(
            &directory.path().join("store"),
            &directory.path().join("run"),
        ),
        zfs: keys
            .verify_extension(signed_extension(&key, "zfs", "0000000000000001", IMAGE))
            .unwrap(),
        directory,
        keys,
    }
}

impl Fixture {
    async fn receive(&self, image: &[u8]) -> Result<(), ReceiveExtensionError> {
        let chunks = futures_util::stream::iter(image.chunks(5).map(|chunk| Ok(chunk.to_vec())));
        self.store
            .receive(&self.zfs, Receipt::Sent { activate: true }, chunks, drop)
            .await
    }

    fn set(&self) -> ExtensionSet {
        ExtensionSet::from_iter([("zfs", &self.zfs.id)])
    }

    fn assert_complete_or_absent(&self, count: usize) {
        for build in self.store.list() {
            self.store
                .verify_or_delete(&build.id)
                .unwrap_or_else(|error| panic!("step {count}: {error}"));
            self.store.verified_manifest(&build.id, &self.keys).unwrap();
        }
    }
}

#[tokio::test]
async fn interrupted_transfer_or_deletion_leaves_a_build_complete_or_absent() {
    for count in 0.. {
        let fixture = fixture();
        steps::record(count);
        let result =
            fixture.receive(IMAGE).await.is_ok() && fixture.store.delete(&fixture.zfs.id).is_ok();
        steps::recorded();
        fixture.assert_complete_or_absent(count);
        fixture.receive(IMAGE).await.unwrap();
        assert_eq!(fixture.store.list().len(), 1, "step {count}");
        fixture.assert_complete_or_absent(count);
        if result {
            assert!(count > 20);
            break;
        }
    }
}

#[tokio::test]
async fn truncated_or_modified_image_is_not_stored() {
    let fixture = fixture();
    for image in [
        &IMAGE[1..],
        b"A file system",
        b"a file system and more",
        b"",
    ] {
        assert!(matches!(
            fixture.receive(image).await,
            Err(ReceiveExtensionError::Damaged)
        ));
        assert_eq!(std::fs::read_dir(&fixture.store.dir).unwrap().count(), 0);
    }
}

#[tokio::test]
async fn build_damaged_on_the_disk_is_deleted_when_it_is_read_back() {
    let fixture = fixture();
    fixture.receive(IMAGE).await.unwrap();
    durable::write_atomically(
        &fixture.store.image_path(&fixture.zfs.id),
        b"a file syStem",
        0o600,
    )
    .unwrap();
    let error = fixture.store.verify_or_delete(&fixture.zfs.id).unwrap_err();
    assert!(
        error.to_string().contains("damaged on this machine's disk"),
        "{error}"
    );
    assert_eq!(fixture.store.list(), []);
    assert_eq!(fixture.store.find("../../etc"), None);
}

#[tokio::test]
async fn stored_build_is_unusable_once_its_key_is_no_longer_trusted() {
    let fixture = fixture();
    fixture.receive(IMAGE).await.unwrap();
    let unusable =
        |keys| extension_boot::describe_unusable_set(&fixture.store, &fixture.set(), keys);
    assert_eq!(unusable(&fixture.keys), None);
    assert!(
        unusable(&TrustedKeys::default())
            .unwrap()
            .contains("machine.releaseKeys")
    );
}

#[test]
fn interrupted_change_of_the_set_keeps_the_good_entry_and_its_kernel_arguments() {
    for count in 0.. {
        let fixture = fixture();
        let (root, store, image) = (
            fixture.directory.path(),
            &fixture.store,
            "EFI/machined/1.efi",
        );
        let target = BootTarget {
            image: image.to_owned(),
            version: None,
            arguments: Some("quiet a=1".to_owned()),
            extensions: None,
        };
        let good = BootEntry::new_trial_entry(&[], target, GatewayAndPeerReachability::default())
            .marked_good();
        boot_loader::add_entry(root, &good).unwrap();
        let add = || {
            extension_boot::add_trial_entry(
                root,
                store,
                image,
                fixture.set(),
                HealthSnapshot::default(),
            )
        };
        let entries = || boot_loader::list_and_repair_entries(root).unwrap();
        steps::record(count);
        let result = add();
        steps::recorded();
        assert!(entries().contains(&good), "step {count}");
        add().unwrap();
        let next = boot_entries::next_entry_to_boot(&entries())
            .unwrap()
            .clone();
        assert!(
            next.is_on_trial() && store.trial().unwrap().entry == Some(next.number),
            "step {count}"
        );
        assert_eq!(
            next.target,
            BootTarget {
                extensions: Some(fixture.set()),
                ..good.target.clone()
            }
        );
        // The reboot is cancelled.
        extension_boot::remove_untried_entry(root, store).unwrap();
        assert_eq!(
            (entries(), store.trial()),
            (vec![good], None),
            "step {count}"
        );
        if result.is_ok() {
            assert!(count > 5);
            break;
        }
    }
}

#[test]
fn devices_of_a_module_are_named_by_their_pci_address() {
    let module = tempfile::tempdir().unwrap();
    let driver = module.path().join("drivers/virtio:virtio_gpu");
    std::fs::create_dir_all(&driver).unwrap();
    for (link, target) in [
        (
            "virtio3",
            "../../../../devices/pci0000:00/0000:00:1c.0/0000:01:00.0/virtio3",
        ),
        ("module", "../../../../module/virtio_gpu"),
    ] {
        std::os::unix::fs::symlink(Path::new(target), driver.join(link)).unwrap();
    }
    assert_eq!(health::bound_pci_devices(module.path()), ["0000:01:00.0"]);
}

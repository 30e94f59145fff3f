//! Stores the Kubernetes and etcd minor versions to which the machine is pinned, and resolves
//! configs against them and the running image.

use std::path::Path;
use std::sync::{Arc, PoisonError};

use machine_config::MachineConfig;
use machine_plan::minors::{Image, Misfit, Pins};
use serde::{Deserialize, Serialize};

use super::{Inner, Ledger, LedgerError};

/// The pins are stored twice, because a machine that lost them would start an API server that is
/// older than its data. The first readable file is used.
const FILES: [&str; 2] = ["minors", "minors.copy"];
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    #[serde(flatten)]
    pins: Pins,
}

/// Returns the stored pins. If neither file can be read, returns the defaults and the error, if
/// there was one.
pub(super) fn read(directory: &Path) -> (Pins, Option<String>) {
    let mut wrong = None;
    for file in FILES {
        match super::read_known(directory, file, VERSION, |stored: &Stored| stored.version) {
            Ok(Some(stored)) => return (stored.pins, None),
            Ok(None) => {}
            Err(error) => wrong = Some(super::describe(&error)),
        }
    }
    (Pins::default(), wrong)
}

pub(super) fn files_differ(directory: &Path) -> bool {
    let [first, copy] = FILES.map(|file| std::fs::read(directory.join(file)).ok());
    first != copy
}

/// Reads the pinned minor versions from a ledger directory without opening the ledger.
pub fn pins(directory: &Path) -> Pins {
    read(directory).0
}

impl Inner {
    fn run_on(&mut self, image: Option<&Image>) {
        for entry in &mut self.entries {
            Arc::make_mut(entry).run_on(image, &self.pins);
        }
    }
}

impl Ledger {
    /// Sets the running image, if it is known, and resolves the versions of all stored configs
    /// against it.
    pub fn on_image(mut self, image: Option<Image>) -> Self {
        self.inner
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner)
            .run_on(image.as_ref());
        Self { image, ..self }
    }

    /// Returns the versions in the running image, if they are known.
    pub const fn image(&self) -> Option<&Image> {
        self.image.as_ref()
    }

    /// Returns the Kubernetes and etcd minor versions to which the machine is pinned.
    pub fn pins(&self) -> Pins {
        self.lock().pins.clone()
    }

    /// Returns `config` with the Kubernetes and etcd versions that this machine would actually run.
    pub fn as_run(&self, config: MachineConfig) -> MachineConfig {
        match &self.image {
            Some(image) => self.pins().run(config, image),
            None => config,
        }
    }

    /// Returns the reason if the config's Kubernetes version is not the one that this machine would
    /// run.
    pub fn misfit(&self, config: &MachineConfig) -> Option<Misfit> {
        self.pins().misfit(config, self.image.as_ref()?)
    }

    /// Updates the pinned minor versions and returns whether they changed. The change is durable
    /// and active when this returns.
    pub fn change_pins(&self, change: impl FnOnce(Pins) -> Pins) -> Result<bool, LedgerError> {
        let mut inner = self.lock();
        let stored = Stored {
            version: VERSION,
            pins: change(inner.pins.clone()),
        };
        let changed = stored.pins != inner.pins;
        if !changed && !inner.copy_is_behind {
            return Ok(false);
        }
        self.watched(super::write(&self.directory, FILES[0], &stored))?;
        if let Err(error) = super::write(&self.directory, FILES[1], &stored) {
            tracing::warn!("{}", super::describe(&error));
        }
        (inner.pins, inner.copy_is_behind) = (stored.pins, false);
        inner.run_on(self.image.as_ref());
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use machine_plan::minors::Part;

    use super::*;
    use crate::durable;
    use crate::ledger::Acceptance;
    use crate::testing::{Scratch, cluster::cluster};

    const KEPT: &str = r#"{"version":1,"began":35,"etcd":6,"apiServer":37,"controllers":36,"kubelet":35,"nextKubelet":[36,"an earlier boot"],
        "raisedOn":"1.2.0","apiServerBefore":36,"wentBack":null,"ofALaterRelease":true}"#;

    #[test]
    fn minors_are_read_for_ever_and_outlive_a_damaged_file() {
        let scratch = Scratch::new();
        let open = || {
            let image = Image::read(
                "MACHINED_KUBERNETES=v1.37.3 v1.36.8 v1.35.12\nMACHINED_ETCD=v3.7.4 v3.6.18",
            );
            Ledger::open(scratch.path(), crate::boot::clock())
                .unwrap()
                .on_image(image)
        };
        let runs = |ledger: &Ledger| {
            Part::ALL.map(|part| part.of(&ledger.current().unwrap().bundle.config).unwrap())
        };
        let put = |file, text: &str| {
            durable::replace(&scratch.path().join(file), text.as_bytes(), 0o600).unwrap()
        };
        put(FILES[0], KEPT);
        let (ledger, text) = (open(), cluster().control_plane.clone());
        let bundle = machine_config::read(text.as_bytes()).unwrap();
        ledger
            .accept(Acceptance::new(text, bundle, "ann".to_owned()))
            .unwrap();
        assert_eq!(runs(&ledger), [6, 37, 36, 36]);

        assert!(
            ledger
                .change_pins(|pins| pins.tried(Some("why".to_owned())))
                .unwrap()
        );
        assert_eq!(runs(&ledger), [6, 36, 36, 36]);
        assert!(!ledger.change_pins(|pins| pins.tried(None)).unwrap());
        put(FILES[0], "{");
        assert_eq!(
            (runs(&open()), open().unreadable().len()),
            ([6, 36, 36, 36], 0)
        );
        put(FILES[1], "");
        assert!(open().unreadable()[0].contains("minors"));
    }
}

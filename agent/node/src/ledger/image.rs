//! Documents as this system's image runs them, by the minors that the machine keeps to.

use std::path::Path;
use std::sync::{Arc, PoisonError};

use machine_config::MachineConfig;
use machine_plan::minors::{Image, Misfit, Pins};
use serde::{Deserialize, Serialize};

use super::{Inner, Ledger, LedgerError};

/// Twice: a machine that forgot them would start an API server older than its data. The first that can be read counts.
const FILES: [&str; 2] = ["minors", "minors.copy"];
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    #[serde(flatten)]
    pins: Pins,
}

/// What is kept, and what is wrong where no file can be read.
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

/// The minors in a ledger's folder, for who does not open it.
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
    /// Every document is read as one for this image, where that is known.
    pub fn on_image(mut self, image: Option<Image>) -> Self {
        self.inner
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner)
            .run_on(image.as_ref());
        Self { image, ..self }
    }

    /// That image.
    pub const fn image(&self) -> Option<&Image> {
        self.image.as_ref()
    }

    /// The minors that the machine keeps to.
    pub fn pins(&self) -> Pins {
        self.lock().pins.clone()
    }

    /// A config as it would be run here.
    pub fn as_run(&self, config: MachineConfig) -> MachineConfig {
        match &self.image {
            Some(image) => self.pins().run(config, image),
            None => config,
        }
    }

    /// Why the Kubernetes that a config names is not what would be run here.
    pub fn misfit(&self, config: &MachineConfig) -> Option<Misfit> {
        self.pins().misfit(config, self.image.as_ref()?)
    }

    /// Changes them: durable and in force when it returns. Whether anything has changed.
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

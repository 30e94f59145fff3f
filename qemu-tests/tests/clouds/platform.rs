//! Each platform's hardware identity, and the results that the tests expect for its mocked instance.

/// A DMI field, as its file in `/sys/class/dmi/id` and as its key for QEMU's `-smbios`.
type DmiField = (&'static str, &'static str);

const BIOS_VENDOR: DmiField = ("bios_vendor", "type=0,vendor");
const VENDOR: DmiField = ("sys_vendor", "type=1,manufacturer");
const PRODUCT: DmiField = ("product_name", "type=1,product");
const ASSET_TAG: DmiField = ("chassis_asset_tag", "type=3,asset");

pub type Dmi = &'static [(DmiField, &'static str)];

/// Hyper-V outside Azure, which differs from Azure only in its asset tag.
pub const HYPER_V: Dmi = &[
    (VENDOR, "Microsoft Corporation"),
    (PRODUCT, "Virtual Machine"),
    (ASSET_TAG, "1111-2222-3333-4444-5555-6666-77"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Platform {
    Hetzner,
    Aws,
    OpenStack,
    Gcp,
    Azure,
}

impl Platform {
    pub const ALL: [Self; 5] = [
        Self::Hetzner,
        Self::Aws,
        Self::OpenStack,
        Self::Gcp,
        Self::Azure,
    ];

    /// Returns the name in the agent's messages and in the `machined.platform` credential.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hetzner => "hetzner",
            Self::Aws => "aws",
            Self::OpenStack => "openstack",
            Self::Gcp => "gcp",
            Self::Azure => "azure",
        }
    }

    pub fn dmi(self) -> Dmi {
        match self {
            Self::Hetzner => &[(VENDOR, "Hetzner"), (PRODUCT, "vServer")],
            Self::Aws => &[
                (BIOS_VENDOR, "Amazon EC2"),
                (VENDOR, "Amazon EC2"),
                (PRODUCT, "m6i.large"),
            ],
            Self::OpenStack => &[
                (VENDOR, "OpenStack Foundation"),
                (PRODUCT, "OpenStack Nova"),
            ],
            Self::Gcp => &[(VENDOR, "Google"), (PRODUCT, "Google Compute Engine")],
            Self::Azure => &[
                (VENDOR, "Microsoft Corporation"),
                (PRODUCT, "Virtual Machine"),
                (ASSET_TAG, "7783-7084-3265-9085-8269-3286-77"),
            ],
        }
    }

    pub fn provider_id(self) -> &'static str {
        match self {
            Self::Hetzner => "hcloud://4815162342",
            Self::Aws => "aws:///us-east-1a/i-1234567890abcdef0",
            Self::OpenStack => "openstack:///0b7e6f52-3c1d-4a89-9e40-5d2f8c6a1b73",
            Self::Gcp => "gce://shop-prod/europe-west4-b/instance-7",
            Self::Azure => {
                "azure:///subscriptions/6d1c9f0e-27b4-4e53-8a61-f03b5c7d9e12/resourceGroups/shop-prod/providers/Microsoft.Compute/virtualMachines/Instance-7"
            }
        }
    }

    /// Returns the value of the Node label `topology.kubernetes.io/zone`.
    pub fn zone(self) -> &'static str {
        match self {
            Self::Hetzner => "fsn1-dc14",
            Self::Aws => "us-east-1a",
            Self::OpenStack => "rack-2",
            Self::Gcp => "europe-west4-b",
            Self::Azure => "westeurope-2",
        }
    }

    /// Checks the console messages of a first boot with an enrolment bundle as the user data.
    /// `wait` waits for a console line that contains its argument.
    pub fn check_console(
        self,
        wait: impl Fn(&str) -> anyhow::Result<String>,
    ) -> anyhow::Result<()> {
        let wait = |text: &str| wait(&format!("machined: {}: {text}", self.name()));
        let line = wait("instance ")?;
        for expected in [
            format!("instance {}", self.provider_id()),
            format!("zone {}", self.zone()),
        ] {
            anyhow::ensure!(
                line.split(", ").any(|part| part.ends_with(&expected)),
                "expected {expected:?} in {line:?}"
            );
        }
        wait("using the enrolment bundle from the user data")?;
        if self == Self::Azure {
            wait("reported the VM as ready")?;
        }
        Ok(())
    }
}

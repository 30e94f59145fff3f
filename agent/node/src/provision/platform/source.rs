//! The supported platforms, and their common interface.

use std::path::PathBuf;

use machine_pki::Secret;

use super::error::MetadataError;
use super::http_client::BaseUrl;
use super::instance::InstanceMetadata;
use super::{aws, azure, gcp, hetzner, openstack, user_data};

/// A cloud whose metadata the agent can read.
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

    /// Returns the value of the credential `machined.platform` that selects this platform.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Hetzner => "hetzner",
            Self::Aws => "aws",
            Self::OpenStack => "openstack",
            Self::Gcp => "gcp",
            Self::Azure => "azure",
        }
    }
}

/// The detected platform, and the locations of its metadata.
pub(super) struct MetadataSource {
    pub platform: Platform,
    pub url: BaseUrl,
    /// The server that expects a readiness report. Only Azure has such a server.
    pub wire_server: Option<BaseUrl>,
    pub config_drive: PathBuf,
    pub time_servers: &'static [&'static str],
}

impl MetadataSource {
    pub async fn read_instance(&self) -> Result<InstanceMetadata, MetadataError> {
        let url = &self.url;
        match self.platform {
            Platform::Hetzner => hetzner::read_instance(url).await,
            Platform::Aws => aws::read_instance(url).await,
            Platform::OpenStack => openstack::read_instance(url, &self.config_drive).await,
            Platform::Gcp => gcp::read_instance(url).await,
            Platform::Azure => azure::read_instance(url).await,
        }
    }

    pub async fn read_bundle(&self) -> Result<Secret, MetadataError> {
        let url = &self.url;
        let response = match self.platform {
            Platform::Hetzner => hetzner::read_user_data(url).await,
            Platform::Aws => aws::read_user_data(url).await,
            Platform::OpenStack => openstack::read_user_data(url, &self.config_drive).await,
            Platform::Gcp => gcp::read_user_data(url).await,
            Platform::Azure => azure::read_user_data(url).await,
        };
        match response {
            Ok(Some(bytes)) => user_data::extract_bundle(bytes, crate::time::now_ms() / 1000),
            Ok(None) => Err(MetadataError::NoUserData),
            Err(MetadataError::ResponseTooLarge) => Err(MetadataError::UserDataTooLarge),
            Err(error) => Err(error),
        }
    }
}

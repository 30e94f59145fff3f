//! Opens, downloads and verifies release files and extension files.

pub(crate) mod extension_file;
pub(crate) mod fetch;
pub(crate) mod release_file;
pub(crate) mod signed_archive;
pub(crate) mod wrong_download;

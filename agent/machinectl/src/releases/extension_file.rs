//! Finds and reads extension files, which `image/extension.sh` builds.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use machine_config::Architecture;
use machine_plan::extensions::ExtensionManifest;
use machined_proto::v1::extension_part::Part;
use machined_proto::v1::{self, ExtensionHeader, ExtensionPart};
use tokio_stream::wrappers::ReceiverStream;

use super::release_file::ReleaseFile;
use super::signed_archive::{Extent, SignedArchive};
use crate::failure::Failure;
use crate::files;

/// Files with this suffix are found in directories.
const SUFFIX: &str = "extension";

/// Where an extension file was found, in ascending priority. Of two files for the same extension and
/// level, the one with the higher priority is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    BesideRelease,
    InDirectory,
    Named,
}

/// An extension file that has been opened for upload.
#[derive(Debug)]
pub struct ExtensionFile {
    pub build: v1::ExtensionFile,
    pub architecture: Architecture,
    archive: SignedArchive,
    image: Extent,
    origin: Origin,
}

impl ExtensionFile {
    fn read(path: &Path, origin: Origin) -> Result<Self, String> {
        let archive = SignedArchive::read(path, "an extension file")?;
        let bytes = &archive.metadata.manifest;
        let manifest = ExtensionManifest::parse(bytes).map_err(|error| error.to_string())?;
        Ok(Self {
            image: archive.find("image", manifest.image.bytes)?,
            build: v1::ExtensionFile {
                name: manifest.name,
                version: manifest.version,
                level: manifest.level,
                id: machine_plan::formats::digest::digest(bytes),
                bytes: manifest.image.bytes,
                received_ms: 0,
            },
            architecture: manifest.architecture,
            archive,
            origin,
        })
    }

    pub fn path(&self) -> &Path {
        &self.archive.path
    }

    /// Whether the user named this very file, rather than its directory.
    pub fn is_named(&self) -> bool {
        self.origin == Origin::Named
    }

    /// Returns the upload stream. `header` has the options, and gets the file's manifest and signatures.
    pub(crate) fn stream(
        &self,
        header: ExtensionHeader,
        with_image: bool,
    ) -> Result<ReceiverStream<ExtensionPart>, Failure> {
        let v1::UpgradeWish {
            manifest,
            manifest_signatures,
            keys,
            keys_signatures,
            ..
        } = self.archive.metadata.clone();
        let header = ExtensionHeader {
            manifest,
            manifest_signatures,
            keys,
            keys_signatures,
            ..header
        };
        let header = ExtensionPart {
            part: Some(Part::Header(header)),
        };
        let to_message = |chunk| ExtensionPart {
            part: Some(Part::Blob(chunk)),
        };
        let stream = self.archive.stream(
            header,
            Vec::from_iter(with_image.then_some(self.image)),
            to_message,
        );
        stream.map_err(|why| invalid_file(self.path(), &why))
    }
}

fn invalid_file(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("{}: {why}", path.display()))
        .with_next_step("specify an extension file, such as one built by `just extension`")
}

/// The extension files of one command, at most one for each name and level.
#[derive(Debug, Default)]
pub struct ExtensionFiles(BTreeMap<(String, String), ExtensionFile>);

impl ExtensionFiles {
    /// Opens files, and the extension files in directories.
    pub fn open(paths: &[PathBuf]) -> Result<Self, Failure> {
        let (directories, named): (Vec<_>, Vec<_>) = paths.iter().partition(|path| path.is_dir());
        let mut found: Vec<_> = named
            .into_iter()
            .map(|path| (path.clone(), Origin::Named))
            .collect();
        for directory in directories {
            let paths = list_directory(directory).map_err(|why| invalid_file(directory, &why))?;
            if paths.is_empty() {
                return Err(invalid_file(
                    directory,
                    &format!("the directory has no *.{SUFFIX} file"),
                ));
            }
            found.extend(paths.into_iter().map(|path| (path, Origin::InDirectory)));
        }
        let mut files = Self::default();
        for (path, origin) in found {
            files.insert(
                ExtensionFile::read(&path, origin).map_err(|why| invalid_file(&path, &why))?,
            )?;
        }
        Ok(files)
    }

    /// Opens `paths` and the files beside the releases, and keeps those that fit one of the releases.
    pub fn for_releases(paths: &[PathBuf], releases: &[ReleaseFile]) -> Result<Self, Failure> {
        Self::open(paths)?.match_releases(releases)
    }

    /// Like [`Self::for_releases`], but a file for an architecture without a release is only a warning.
    /// A cluster file also lists the extensions of machines that are up to date or not enrolled yet.
    pub fn for_rollout(paths: &[PathBuf], releases: &[ReleaseFile]) -> Result<Self, Failure> {
        let mut files = Self::open(paths)?;
        files.0.retain(|_, file| {
            let built_for = file.architecture;
            let is_kept =
                releases.is_empty() || releases.iter().any(|one| one.architecture == built_for);
            if !is_kept && file.is_named() {
                crate::tell!(
                    "warning: the rollout leaves out {}, because the file is for {built_for} and \
                     the rollout has no release for {built_for}",
                    file.path().display()
                );
            }
            is_kept
        });
        files.match_releases(releases)
    }

    fn match_releases(mut self, releases: &[ReleaseFile]) -> Result<Self, Failure> {
        let mut systems = Vec::new();
        for release in releases {
            let level = release.extension_level.as_str();
            self.add_beside_release(release.directory(), |file| file.build.level == level)?;
            systems.push((release.architecture, level));
        }
        if let Some(release) = releases.first() {
            self.keep_levels(&systems, &format!("version {}", release.version))?;
        }
        Ok(self)
    }

    /// Adds those files in a release's directory that `is_wanted` selects. The user has not asked for
    /// them, so an unreadable one is only a warning. A machine that needs it refuses the release.
    pub fn add_beside_release(
        &mut self,
        directory: Option<&Path>,
        is_wanted: impl Fn(&ExtensionFile) -> bool,
    ) -> Result<(), Failure> {
        for path in directory.into_iter().flat_map(list_directory).flatten() {
            match ExtensionFile::read(&path, Origin::BesideRelease) {
                Ok(file) if is_wanted(&file) => self.insert(file)?,
                Ok(_) => {}
                Err(why) => crate::tell!("warning: ignoring {}: {why}", path.display()),
            }
        }
        Ok(())
    }

    /// Keeps the files that fit one of `levels`, which has the level of `system` for each of its
    /// architectures. Fails if the user has named another file, and no file replaces it.
    pub fn keep_levels(
        &mut self,
        levels: &[(Architecture, &str)],
        system: &str,
    ) -> Result<(), Failure> {
        let fits = |file: &ExtensionFile| levels.contains(&(file.architecture, &file.build.level));
        for file in self.iter().filter(|file| file.is_named() && !fits(file)) {
            let mut siblings = self
                .iter()
                .filter(|other| other.build.name == file.build.name);
            match levels
                .iter()
                .find(|(architecture, _)| *architecture == file.architecture)
            {
                Some((_, level)) if self.find(&file.build.name, level).is_none() => {
                    return Err(wrong_level(file, system, level));
                }
                None if !siblings.any(fits) => {
                    let own =
                        Architecture::join(levels.iter().map(|(architecture, _)| *architecture));
                    return Err(Failure::refused(format!(
                        "{} is built for CPU architecture {}, but {system} is for {own}",
                        file.path().display(),
                        file.architecture
                    ))
                    .with_next_step(format!("use the extension for {own}")));
                }
                _ => {}
            }
        }
        self.0.retain(|_, file| fits(file));
        Ok(())
    }

    /// Returns the level of the files for an architecture whose machines cannot be asked for theirs.
    /// Files that the user has named decide over those in directories.
    pub fn only_level_for(&self, architecture: Architecture) -> Result<Option<String>, Failure> {
        let files = || self.iter().filter(|file| file.architecture == architecture);
        let origin = files().map(|file| file.origin).max();
        let mut preferred = files().filter(|file| Some(file.origin) == origin);
        let level = preferred.next().map(|file| &file.build.level);
        if preferred.any(|file| Some(&file.build.level) != level) {
            return Err(Failure::usage(format!(
                "the extension files for {architecture} are built for several OS versions"
            ))
            .with_next_step("name only the files for the OS version that the cluster runs"));
        }
        Ok(level.cloned())
    }

    /// Fails if the user has named a file that `is_for_machine` selects, but the machine's architecture
    /// has no file of that extension.
    pub fn require_architecture(
        &self,
        (machine, own): (&str, Architecture),
        is_for_machine: impl Fn(&ExtensionFile) -> bool,
    ) -> Result<(), Failure> {
        for file in self
            .iter()
            .filter(|file| file.is_named() && is_for_machine(file))
        {
            let replaces = |other: &ExtensionFile| {
                other.build.name == file.build.name && other.architecture == own
            };
            let mismatch = own.describe_mismatch("extension", file.architecture);
            if let Some(why) = mismatch.filter(|_| !self.iter().any(replaces)) {
                return Err(Failure::refused(format!(
                    "{machine}: {}: {why}",
                    file.path().display()
                )));
            }
        }
        Ok(())
    }

    /// Files must be inserted with the highest [`Origin`] first.
    fn insert(&mut self, file: ExtensionFile) -> Result<(), Failure> {
        let key = (file.build.name.clone(), file.build.level.clone());
        match self.0.get(&key) {
            Some(other) if other.origin == file.origin && other.build.id != file.build.id => {
                let [first, second] = [other, &file].map(|file| file.path().display());
                Err(Failure::usage(format!(
                    "{first} and {second} are different builds of the extension {} for the same OS",
                    key.0
                ))
                .with_next_step(
                    "name only one of the files, or move the other one out of the directory",
                ))
            }
            Some(_) => Ok(()),
            None => {
                self.0.insert(key, file);
                Ok(())
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &ExtensionFile> {
        self.0.values()
    }

    pub fn find(&self, name: &str, level: &str) -> Option<&ExtensionFile> {
        self.0.get(&(name.to_owned(), level.to_owned()))
    }
}

/// Returns the error for a file that does not fit `system`, such as "version 1.2.0".
pub(crate) fn wrong_level(file: &ExtensionFile, system: &str, level: &str) -> Failure {
    let needs = match level {
        "" => "supports no extensions".to_owned(),
        level => format!("needs level {level}"),
    };
    Failure::refused(format!(
        "{} is built for level {}, but {system} {needs}",
        file.path().display(),
        file.build.level
    ))
    .with_next_step(
        "use the extension file of that OS release, or build the extension with that release's kit",
    )
}

fn list_directory(directory: &Path) -> Result<Vec<PathBuf>, String> {
    // The parent of a bare file name is the empty path.
    let entries = std::fs::read_dir(Path::new(".").join(directory));
    let entries = entries
        .map_err(|error| files::describe_io_error(&error))?
        .flatten();
    // macOS writes `._NAME` files with metadata to some file systems.
    let visible = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let paths = visible.map(|entry| directory.join(entry.file_name()));
    let mut paths: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|suffix| suffix == SUFFIX))
        .collect();
    paths.sort();
    Ok(paths)
}

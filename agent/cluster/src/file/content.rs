//! Checks and converts the text of an included file. The cluster file and `gen config` share these
//! steps.

use machine_config::ValueError;
use machine_config::unusable_content::{
    ciphertext_error, file_ciphertext_error, git_leftover_error,
};

use super::manifests;

/// What an included file is used as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileUse {
    /// YAML that the caller parses: a patch or a chart's values.
    Yaml,
    /// Kubernetes objects.
    Manifest,
    /// The text of a config field.
    Value,
}

impl FileUse {
    /// Returns the text to use for the decrypted file `name`, and adds warnings about its content.
    ///
    /// # Errors
    ///
    /// Fails if the file is too large, or if Git or an encryption tool has left text in its place.
    pub fn convert(
        self,
        name: &str,
        text: &str,
        warnings: &mut Vec<String>,
    ) -> Result<String, ValueError> {
        if text.len() > machine_config::MAX_CONFIG_SIZE {
            let error = ValueError::new(format!("{name} is larger than the limit of 1 MiB"));
            return Err(error.with_hint("check that this is the right file"));
        }
        if let Some(error) = git_leftover_error(name, text).or_else(|| ciphertext_error(name, text))
        {
            return Err(error);
        }
        // A command that fails leaves an empty file if its output is redirected.
        if text.trim().is_empty() {
            warnings.push(format!(
                "{name} is empty; restore its content, or remove this entry"
            ));
        }
        // A checkout with Windows line endings must give the same config.
        let unix_text = || text.replace("\r\n", "\n");
        match self {
            Self::Yaml => Ok(text.to_owned()),
            Self::Manifest => {
                let text = manifests::normalize(name, unix_text())?;
                warnings.extend(manifests::ciphertext_warning(name, &text));
                Ok(text)
            }
            Self::Value => file_ciphertext_error(name, text).map_or_else(|| Ok(unix_text()), Err),
        }
    }
}

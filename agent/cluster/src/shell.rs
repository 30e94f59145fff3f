//! Quotes values in the commands that messages suggest.

/// Quotes text, if necessary, so that a shell treats it as a single word.
pub fn shell_quote(text: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "-_./:,=@%+".contains(c);
    // zsh expands a word that starts with `=` to the path of a program.
    if !text.is_empty() && !text.starts_with('=') && text.chars().all(plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}

/// Formats a command that the user can paste. Works like `format!`, but shell-quotes each
/// positional argument.
#[macro_export]
macro_rules! command {
    ($text:literal $(, $value:expr)+ $(,)?) => {
        format!($text $(, $crate::shell::shell_quote(&$value.to_string()))+)
    };
}

//! Selects the log lines that explain why a process exited.

use machine_node::host::journal::to_truncated_single_line;

/// The maximum number of lines in a log excerpt.
const MAX_EXCERPT_LINES: usize = 5;

/// Lines in a log excerpt are truncated to this many characters.
const MAX_LINE_CHARS: usize = 300;

/// Returns the last lines of `log`. If a fatal error precedes them, the excerpt starts at that
/// error instead. Goroutine stack traces after a fatal error are left out.
pub fn crash_excerpt(log: &[String]) -> Vec<String> {
    let log: Vec<&String> = log.iter().filter(|line| !line.trim().is_empty()).collect();
    let last = log.len().saturating_sub(MAX_EXCERPT_LINES);
    let fatal_line = log.iter().rposition(|line| is_fatal_line(line));
    let from = fatal_line.unwrap_or(last).min(last);
    let stack = |line: &&&String| fatal_line.is_some() && line.starts_with("goroutine ");
    let lines = log[from..].iter().take_while(|line| !stack(line));
    lines
        .take(MAX_EXCERPT_LINES)
        .map(|line| to_truncated_single_line(line, MAX_LINE_CHARS))
        .collect()
}

// klog's fatal lines start with `F` and the date; Go's own start with the prefixes below.
fn is_fatal_line(line: &str) -> bool {
    let klog = |rest: &str| rest.len() > 4 && rest.bytes().take(4).all(|b| b.is_ascii_digit());
    line.strip_prefix('F').is_some_and(klog)
        || ["panic: ", "fatal error: ", "Error: "]
            .iter()
            .any(|word| line.starts_with(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(lines: &[&str]) -> Vec<String> {
        lines.iter().map(|line| (*line).to_owned()).collect()
    }

    #[test]
    fn last_five_nonempty_log_lines_are_quoted() {
        assert!(crash_excerpt(&[]).is_empty());
        assert_eq!(crash_excerpt(&log(&["a", "", "b"])), ["a", "b"]);
        let many: Vec<_> = (0..9).map(|n| n.to_string()).collect();
        assert_eq!(crash_excerpt(&many), ["4", "5", "6", "7", "8"]);
    }

    #[test]
    fn fatal_log_line_is_quoted_instead_of_its_stack_trace() {
        let mut lines = log(&["start", "F1121 07:00:00.0 1 server.go:1] unknown flag: --x"]);
        lines.extend((0..40).map(|n| format!("goroutine {n} [running]:")));
        let quote = crash_excerpt(&lines);
        assert!(quote[0].contains("unknown flag: --x"), "{quote:?}");
        assert_eq!(quote.len(), 1, "stack traces must be omitted: {quote:?}");
        // A fatal line among the last lines does not displace any of them.
        let near = log(&["1", "2", "3", "panic: x", "5", "6"]);
        assert_eq!(crash_excerpt(&near), ["2", "3", "panic: x", "5", "6"]);
    }

    #[test]
    fn quoted_lines_are_truncated_and_free_of_escape_characters() {
        let quote = crash_excerpt(&[format!("\u{1b}[2J{}", "ä".repeat(1000))]);
        assert_eq!(quote[0].chars().count(), 301);
        assert!(!quote[0].contains('\u{1b}'));
    }
}

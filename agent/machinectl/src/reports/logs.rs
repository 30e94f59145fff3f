//! Formats events and log lines.

use machined_proto::v1::{Event, LogLine};

use crate::time;

pub(crate) fn format_event(node: Option<&str>, event: &Event) -> String {
    let node = node.map(|node| format!("{node} ")).unwrap_or_default();
    format!(
        "{node}{} {} {} {}: {}\n",
        event.number,
        time::format_timestamp(event.time_ms),
        event.kind,
        event.object,
        event.message
    )
}

pub(crate) fn format_log_line(node: Option<&str>, line: &LogLine, with_unit: bool) -> String {
    let node = node.map(|node| format!("{node} ")).unwrap_or_default();
    let unit = if with_unit {
        format!("{} ", line.unit)
    } else {
        String::new()
    };
    // Replace control characters, so that log content cannot send escape sequences to the terminal.
    let message: String = line
        .message
        .chars()
        .map(|c| if c.is_control() && c != '\t' { ' ' } else { c })
        .collect();
    format!(
        "{node}{} {unit}{message}\n",
        time::format_timestamp(line.time_ms)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_characters_are_removed_from_log_lines() {
        let line = LogLine {
            time_ms: 1,
            unit: "kubelet.service".into(),
            message: "a\u{1b}[2Jb\tc".into(),
            priority: 6,
        };
        assert_eq!(
            format_log_line(None, &line, true),
            "1970-01-01T00:00:00Z kubelet.service a [2Jb\tc\n"
        );
    }
}

//! Draws the lower half of the dashboard: the selected machine's stages, events, logs, etcd
//! status or host data.

use machine_plan::formats::api_states::StageVerdict;
use machined_proto::v1::{EtcdStatusResponse, StatusResponse};
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Paragraph, Wrap};

use super::Theme;
use crate::commands::dashboard::state::{self, Dashboard, DetailTab};
use crate::output::format_mebibytes;
use crate::time;

pub(super) fn draw(frame: &mut Frame<'_>, area: Rect, dashboard: &Dashboard, theme: Theme) {
    if dashboard.scrolls_from_end() {
        return draw_scrollback(frame, area, dashboard, theme);
    }
    let status = dashboard.selected_machine().and_then(|m| m.status.as_ref());
    let lines = match (dashboard.view, status, &dashboard.etcd) {
        (DetailTab::Etcd, _, Some(etcd)) => etcd_member_lines(etcd, theme),
        (DetailTab::Etcd, ..) => vec![placeholder_line(
            dashboard,
            "no machine with an etcd member is reachable",
            theme,
        )],
        (DetailTab::Host, ..) => match (&dashboard.host_text, &dashboard.stream_error) {
            (Some(text), None) => text
                .lines()
                .map(|line| Line::raw(line.to_owned()))
                .collect(),
            _ => vec![placeholder_line(dashboard, "", theme)],
        },
        (_, Some(status), _) => {
            let stale = dashboard
                .selected_machine()
                .is_some_and(|m| m.unreachable.is_some());
            let why = stale.then(|| connection_state_line(dashboard, theme));
            why.into_iter().chain(stage_lines(status, theme)).collect()
        }
        (_, None, _) => vec![connection_state_line(dashboard, theme)],
    };
    let text = Paragraph::new(Text::from(lines)).wrap(Wrap { trim: false });
    let scrolled = u16::try_from(dashboard.scroll_offset).unwrap_or(u16::MAX);
    frame.render_widget(text.scroll((scrolled, 0)), area);
}

fn connection_state_line(dashboard: &Dashboard, theme: Theme) -> Line<'static> {
    match dashboard
        .selected_machine()
        .and_then(|machine| machine.unreachable.as_ref())
    {
        Some((_, why)) => Line::styled(why.clone(), theme.bad()),
        None => Line::styled("loading", theme.dim()),
    }
}

fn placeholder_line(dashboard: &Dashboard, none: &'static str, theme: Theme) -> Line<'static> {
    match (
        &dashboard.stream_error,
        dashboard.subscription_for_current_tab(),
    ) {
        (Some(why), _) => Line::styled(why.replace('\n', " "), theme.bad()),
        (None, Some(_)) if dashboard.stream_started => Line::styled("no entries yet", theme.dim()),
        (None, Some(_)) => Line::styled("loading", theme.dim()),
        (None, None) => Line::styled(none, theme.dim()),
    }
}

fn stage_lines(status: &StatusResponse, theme: Theme) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    for condition in &status.conditions {
        let what = format!("{} {}", condition.name, condition.object);
        lines.push(Line::from(vec![
            Span::styled(what.trim_end().to_owned(), theme.bad()),
            Span::raw(format!(
                " since {}",
                time::format_timestamp(condition.since_ms)
            )),
        ]));
        lines.push(Line::raw(format!("  {}", condition.message)));
        let log = condition.log.iter();
        lines.extend(log.map(|line| Line::styled(format!("  | {line}"), theme.dim())));
        if !condition.next_step.is_empty() {
            lines.push(Line::raw(format!("  next: {}", condition.next_step)));
        }
    }
    let (settled, unsettled): (Vec<_>, Vec<_>) = status
        .stages
        .iter()
        .partition(|stage| stage.verdict == StageVerdict::Settled);
    let longest = unsettled
        .iter()
        .map(|stage| stage.name.len())
        .max()
        .unwrap_or(0);
    for stage in unsettled {
        let style = if stage.verdict == StageVerdict::Failed {
            theme.bad()
        } else {
            theme.pending()
        };
        lines.push(Line::from(vec![
            Span::raw(format!("{:longest$}  ", stage.name)),
            Span::styled(format!("{:8}", stage.verdict), style),
            Span::raw(stage.message.clone()),
        ]));
    }
    if !settled.is_empty() {
        let names: Vec<_> = settled.iter().map(|stage| stage.name.as_str()).collect();
        lines.push(Line::from(vec![
            Span::styled("settled: ", theme.good()),
            Span::raw(names.join(", ")),
        ]));
    }
    lines
}

fn etcd_member_lines(etcd: &EtcdStatusResponse, theme: Theme) -> Vec<Line<'static>> {
    let header = format!(
        "{:24}{:8}{:>10}  {:8}{}",
        "MEMBER", "VERSION", "DB", "", "PROBLEMS"
    );
    let mut lines = vec![Line::styled(header, theme.dim())];
    let mut members: Vec<_> = etcd.members.iter().collect();
    members.sort_by_key(|status| status.member.as_ref().map(|member| &member.name));
    for status in members {
        let member = status.member.clone().unwrap_or_default();
        let role = match (member.leader, member.learner) {
            (true, _) => "leader",
            (_, true) => "learner",
            _ => "",
        };
        let problems = status
            .alarms
            .iter()
            .chain(&status.errors)
            .chain([&member.silent]);
        let problems: Vec<_> = problems.filter(|why| !why.is_empty()).cloned().collect();
        let name = if member.name.is_empty() {
            "(not started)"
        } else {
            &member.name
        };
        lines.push(Line::from(vec![
            Span::raw(format!(
                "{name:24}{:8}{:>10}  {role:8}",
                status.version,
                match member.silent.as_str() {
                    "" => format_mebibytes(status.db_bytes),
                    _ => "-".to_owned(),
                }
            )),
            Span::styled(problems.join("; "), theme.bad()),
        ]));
    }
    if !etcd.unread.is_empty() {
        lines.push(Line::styled(
            format!("cannot read from etcd: {}", etcd.unread),
            theme.bad(),
        ));
    }
    for finding in &etcd.findings {
        lines.push(Line::styled(finding.cause.clone(), theme.bad()));
        lines.push(Line::raw(format!("  next: {}", finding.next_step)));
    }
    let advice = etcd.advice.iter();
    lines.extend(advice.map(|advice| Line::raw(format!("advice: {advice}"))));
    lines
}

/// Draws event or log lines with the newest at the bottom. Long lines wrap onto several rows.
fn draw_scrollback(frame: &mut Frame<'_>, area: Rect, dashboard: &Dashboard, theme: Theme) {
    if dashboard.lines.is_empty() {
        return frame.render_widget(placeholder_line(dashboard, "", theme), area);
    }
    let height = usize::from(area.height);
    let width = usize::from(area.width.max(1));
    let last = dashboard
        .lines
        .len()
        .saturating_sub(dashboard.scroll_offset)
        .max(1);
    let (mut shown, mut rows) = (Vec::new(), 0);
    for line in dashboard.lines.iter().take(last).rev() {
        if rows >= height {
            break;
        }
        let pieces = wrap_line(line, width);
        rows += pieces.len();
        let style = if line.is_error {
            theme.bad()
        } else {
            ratatui::style::Style::new()
        };
        shown.extend(
            pieces
                .into_iter()
                .rev()
                .map(|piece| Line::styled(piece, style)),
        );
    }
    if let Some(why) = &dashboard.stream_error {
        shown.insert(0, Line::styled(why.replace('\n', " "), theme.bad()));
    }
    shown.truncate(height);
    shown.reverse();
    frame.render_widget(Text::from(shown), area);
}

/// Prefixes a line with its time of day and splits it into rows of `width` characters.
fn wrap_line(line: &state::ScrollbackLine, width: usize) -> Vec<String> {
    let timestamp = time::format_timestamp(line.time_ms);
    let clock = timestamp.get(11..19).unwrap_or("--:--:--");
    let text: Vec<char> = format!("{clock} {}", line.text).chars().collect();
    text.chunks(width)
        .map(|piece| piece.iter().collect())
        .collect()
}

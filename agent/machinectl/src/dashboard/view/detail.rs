//! Draws the lower half of the dashboard: the selected machine's stages, events, logs or etcd
//! status.

use machine_plan::api_states::StageVerdict;
use machined_proto::v1::{EtcdStatusResponse, StatusResponse};
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Paragraph, Wrap};

use super::Look;
use crate::commands::mebibytes;
use crate::dashboard::state::{self, Dashboard, View};
use crate::time;

pub(super) fn draw(frame: &mut Frame<'_>, area: Rect, dashboard: &Dashboard, look: Look) {
    if dashboard.shows_newest() {
        return log(frame, area, dashboard, look);
    }
    let status = dashboard.machine().and_then(|m| m.status.as_ref());
    let lines = match (dashboard.view, status, &dashboard.etcd) {
        (View::Etcd, _, Some(etcd)) => members(etcd, look),
        (View::Etcd, ..) => vec![waiting(
            dashboard,
            "no machine with an etcd member is reachable",
            look,
        )],
        (_, Some(status), _) => {
            let old = dashboard.machine().is_some_and(|m| m.silent.is_some());
            let why = old.then(|| silent(dashboard, look));
            why.into_iter().chain(stages(status, look)).collect()
        }
        (_, None, _) => vec![silent(dashboard, look)],
    };
    let text = Paragraph::new(Text::from(lines)).wrap(Wrap { trim: false });
    let scrolled = u16::try_from(dashboard.scrolled).unwrap_or(u16::MAX);
    frame.render_widget(text.scroll((scrolled, 0)), area);
}

fn silent(dashboard: &Dashboard, look: Look) -> Line<'static> {
    match dashboard
        .machine()
        .and_then(|machine| machine.silent.as_ref())
    {
        Some((_, why)) => Line::styled(why.clone(), look.bad()),
        None => Line::styled("asked", look.quiet()),
    }
}

fn waiting(dashboard: &Dashboard, none: &'static str, look: Look) -> Line<'static> {
    match (&dashboard.broken, dashboard.watch()) {
        (Some(why), _) => Line::styled(why.replace('\n', " "), look.bad()),
        (None, Some(_)) if dashboard.begun => Line::styled("no entries yet", look.quiet()),
        (None, Some(_)) => Line::styled("asked", look.quiet()),
        (None, None) => Line::styled(none, look.quiet()),
    }
}

fn stages(status: &StatusResponse, look: Look) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    for condition in &status.conditions {
        let what = format!("{} {}", condition.name, condition.object);
        lines.push(Line::from(vec![
            Span::styled(what.trim_end().to_owned(), look.bad()),
            Span::raw(format!(" since {}", time::shown(condition.since_ms))),
        ]));
        lines.push(Line::raw(format!("  {}", condition.message)));
        let log = condition.log.iter();
        lines.extend(log.map(|line| Line::styled(format!("  | {line}"), look.quiet())));
        if !condition.next_step.is_empty() {
            lines.push(Line::raw(format!("  next: {}", condition.next_step)));
        }
    }
    let (settled, open): (Vec<_>, Vec<_>) = status
        .stages
        .iter()
        .partition(|stage| stage.verdict == StageVerdict::Settled);
    let longest = open.iter().map(|stage| stage.name.len()).max().unwrap_or(0);
    for stage in open {
        let style = if stage.verdict == StageVerdict::Failed {
            look.bad()
        } else {
            look.waits()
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
            Span::styled("settled: ", look.good()),
            Span::raw(names.join(", ")),
        ]));
    }
    lines
}

fn members(etcd: &EtcdStatusResponse, look: Look) -> Vec<Line<'static>> {
    let header = format!(
        "{:24}{:8}{:>10}  {:8}{}",
        "MEMBER", "VERSION", "DB", "", "WRONG"
    );
    let mut lines = vec![Line::styled(header, look.quiet())];
    let mut members: Vec<_> = etcd.members.iter().collect();
    members.sort_by_key(|status| status.member.as_ref().map(|member| &member.name));
    for status in members {
        let member = status.member.clone().unwrap_or_default();
        let role = match (member.leader, member.learner) {
            (true, _) => "leads",
            (_, true) => "learns",
            _ => "",
        };
        let wrong = status
            .alarms
            .iter()
            .chain(&status.errors)
            .chain([&member.silent]);
        let wrong: Vec<_> = wrong.filter(|why| !why.is_empty()).cloned().collect();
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
                    "" => mebibytes(status.db_bytes),
                    _ => "-".to_owned(),
                }
            )),
            Span::styled(wrong.join("; "), look.bad()),
        ]));
    }
    if !etcd.unread.is_empty() {
        lines.push(Line::styled(
            format!("cannot read from etcd: {}", etcd.unread),
            look.bad(),
        ));
    }
    for finding in &etcd.findings {
        lines.push(Line::styled(finding.cause.clone(), look.bad()));
        lines.push(Line::raw(format!("  next: {}", finding.next_step)));
    }
    let advice = etcd.advice.iter();
    lines.extend(advice.map(|advice| Line::raw(format!("advice: {advice}"))));
    lines
}

/// Draws event or log lines with the newest at the bottom. Long lines wrap onto several rows.
fn log(frame: &mut Frame<'_>, area: Rect, dashboard: &Dashboard, look: Look) {
    if dashboard.lines.is_empty() {
        return frame.render_widget(waiting(dashboard, "", look), area);
    }
    let height = usize::from(area.height);
    let width = usize::from(area.width.max(1));
    let last = dashboard
        .lines
        .len()
        .saturating_sub(dashboard.scrolled)
        .max(1);
    let (mut shown, mut rows) = (Vec::new(), 0);
    for line in dashboard.lines.iter().take(last).rev() {
        if rows >= height {
            break;
        }
        let pieces = wrapped(line, width);
        rows += pieces.len();
        let style = if line.bad {
            look.bad()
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
    if let Some(why) = &dashboard.broken {
        shown.insert(0, Line::styled(why.replace('\n', " "), look.bad()));
    }
    shown.truncate(height);
    shown.reverse();
    frame.render_widget(Text::from(shown), area);
}

/// Prefixes a line with its time of day and splits it into rows of `width` characters.
fn wrapped(line: &state::Line, width: usize) -> Vec<String> {
    let moment = time::shown(line.time_ms);
    let clock = moment.get(11..19).unwrap_or("--:--:--");
    let text: Vec<char> = format!("{clock} {}", line.text).chars().collect();
    text.chunks(width)
        .map(|piece| piece.iter().collect())
        .collect()
}

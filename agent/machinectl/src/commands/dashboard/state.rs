//! The dashboard's state, and how user actions and machine updates change it. This module does no
//! drawing or I/O.

use std::collections::VecDeque;
use std::time::Instant;

use machine_config::Role;
use machine_plan::formats::stable_text::is_failure_event;
use machined_proto::v1::{EtcdStatusResponse, Event, LogLine, StatusResponse};

use crate::reports::host::HostQuery;

/// How many event or log lines the dashboard keeps.
pub(super) const MAX_SCROLLBACK_LINES: usize = 1000;

/// The views of the host tab. The reader role may see all of them.
pub(super) static HOST_VIEWS: [(&str, HostQuery); 5] = [
    ("network", HostQuery::Network { all: false }),
    ("disks", HostQuery::Disks),
    ("processes", HostQuery::Processes { all: false }),
    ("containers", HostQuery::Containers),
    ("images", HostQuery::Images),
];

/// The systemd units and static pods that the logs view offers.
pub(super) const LOG_UNITS: [&str; 8] = [
    "machined",
    "kubelet",
    "containerd",
    "etcd",
    "kube-apiserver",
    "haproxy",
    "keepalived",
    "systemd-networkd",
];

/// The tab that the lower half of the dashboard shows for the selected machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum DetailTab {
    /// The machine's reconcile stages and conditions.
    #[default]
    Stages,
    Events,
    Logs,
    /// The status of the etcd members.
    Etcd,
    /// The results of the `host` commands.
    Host,
}

impl DetailTab {
    pub(super) const TABS_WITH_LABELS: [(Self, &str); 5] = [
        (Self::Stages, "stages"),
        (Self::Events, "events"),
        (Self::Logs, "logs"),
        (Self::Etcd, "etcd"),
        (Self::Host, "host"),
    ];

    fn cycle(self, step: usize) -> Self {
        let at = Self::TABS_WITH_LABELS
            .iter()
            .position(|(view, _)| *view == self);
        Self::TABS_WITH_LABELS[(at.unwrap_or(0) + step) % Self::TABS_WITH_LABELS.len()].0
    }
}

/// The dashboard's last known state of one machine.
#[derive(Debug)]
pub(super) struct DashboardMachine {
    pub(super) name: String,
    /// The last status received, which is kept while the machine is unreachable.
    pub(super) status: Option<StatusResponse>,
    /// When the machine stopped responding, and the latest error.
    pub(super) unreachable: Option<(Instant, String)>,
}

/// The events, log or etcd status that the current tab needs, with the index of the machine to
/// fetch it from. Only one subscription is active at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TabSubscription {
    Events(usize),
    Log(usize, &'static str),
    Etcd(usize),
    /// The second index selects one of [`HOST_VIEWS`].
    Host(usize, usize),
}

/// New data or an error that a background task sends to the dashboard.
#[derive(Debug)]
pub(super) enum FeedUpdate {
    Status(usize, Box<StatusResponse>),
    Unreachable(usize, String),
    /// The subscription has started or restarted, so its earlier lines are discarded.
    StreamStarted,
    Event(Event),
    Line(LogLine),
    Etcd(Box<EtcdStatusResponse>),
    /// The formatted result of a `host` command, for the subscription that requested it.
    Host(TabSubscription, String),
    /// The subscription failed, with the reason.
    StreamFailed(String),
}

/// A navigation action that the user requested with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NavigationAction {
    /// Moves the machine selection by this many rows.
    MoveMachine(isize),
    SelectTab(DetailTab),
    NextTab,
    PreviousTab,
    /// Moves the unit selection of the logs tab, or the view of the host tab, by this many entries.
    MoveUnit(isize),
    /// Scrolls down by this many lines, or up if negative.
    Scroll(isize),
    /// Jumps to the newest line.
    End,
}

/// Everything that the dashboard displays, including the user's selection and scroll position.
#[derive(Debug)]
pub(super) struct Dashboard {
    pub(super) context: String,
    pub(super) machines: Vec<DashboardMachine>,
    pub(super) selected: usize,
    pub(super) view: DetailTab,
    unit: usize,
    pub(super) host_view: usize,
    pub(super) host_text: Option<String>,
    /// The scroll offset in lines: from the end for events and logs, and from the top for stages
    /// and etcd.
    pub(super) scroll_offset: usize,
    pub(super) lines: VecDeque<ScrollbackLine>,
    pub(super) etcd: Option<EtcdStatusResponse>,
    pub(super) stream_error: Option<String>,
    /// Whether the machine has accepted the subscription, even if it has sent no lines yet.
    pub(super) stream_started: bool,
}

/// An event or log line in the dashboard's scrollback.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ScrollbackLine {
    pub(super) time_ms: i64,
    /// Whether the line reports a failure.
    pub(super) is_error: bool,
    pub(super) text: String,
}

impl Dashboard {
    pub(super) fn new(context: &str, names: impl IntoIterator<Item = String>) -> Self {
        let machine = |name| DashboardMachine {
            name,
            status: None,
            unreachable: None,
        };
        Self {
            context: context.to_owned(),
            machines: names.into_iter().map(machine).collect(),
            selected: 0,
            view: DetailTab::default(),
            unit: 0,
            host_view: 0,
            host_text: None,
            scroll_offset: 0,
            lines: VecDeque::new(),
            etcd: None,
            stream_error: None,
            stream_started: false,
        }
    }

    pub(super) fn selected_log_unit(&self) -> &'static str {
        LOG_UNITS[self.unit]
    }

    pub(super) fn selected_machine(&self) -> Option<&DashboardMachine> {
        self.machines.get(self.selected)
    }

    /// Returns the subscription that the current tab needs, if any.
    pub(super) fn subscription_for_current_tab(&self) -> Option<TabSubscription> {
        match self.view {
            DetailTab::Stages => None,
            DetailTab::Events => Some(TabSubscription::Events(self.selected)),
            DetailTab::Logs => Some(TabSubscription::Log(
                self.selected,
                self.selected_log_unit(),
            )),
            DetailTab::Etcd => self.etcd_source().map(TabSubscription::Etcd),
            DetailTab::Host => Some(TabSubscription::Host(self.selected, self.host_view)),
        }
    }

    /// Returns the index of a machine to query for etcd status: the selected machine if possible,
    /// or else any that responds. Workers are skipped, because they run no etcd member.
    fn etcd_source(&self) -> Option<usize> {
        let can_report = |at: &usize| {
            let machine = &self.machines[*at];
            let status = machine.status.as_ref();
            machine.unreachable.is_none()
                && status.is_some_and(|status| status.role != Role::Worker.as_str())
        };
        let selected = Some(self.selected).filter(|at| *at < self.machines.len());
        selected
            .into_iter()
            .chain(0..self.machines.len())
            .find(can_report)
    }

    /// Applies a user action to the dashboard state.
    pub(super) fn apply_action(&mut self, action: NavigationAction) {
        let before = self.subscription_for_current_tab();
        match action {
            NavigationAction::MoveMachine(step) => {
                let selected = move_index(self.selected, step, self.machines.len());
                self.scroll_offset = if selected == self.selected {
                    self.scroll_offset
                } else {
                    0
                };
                self.selected = selected;
            }
            NavigationAction::SelectTab(view) => self.select_tab(view),
            NavigationAction::NextTab => self.select_tab(self.view.cycle(1)),
            NavigationAction::PreviousTab => {
                self.select_tab(self.view.cycle(DetailTab::TABS_WITH_LABELS.len() - 1))
            }
            NavigationAction::MoveUnit(step) if self.view == DetailTab::Logs => {
                self.unit = self
                    .unit
                    .saturating_add_signed(step)
                    .min(LOG_UNITS.len() - 1);
            }
            NavigationAction::MoveUnit(step) if self.view == DetailTab::Host => {
                self.host_view = move_index(self.host_view, step, HOST_VIEWS.len());
            }
            NavigationAction::MoveUnit(_) => {}
            NavigationAction::Scroll(step) => {
                // Events and logs count their offset from the end, so the direction is reversed for
                // them.
                let step = if self.scrolls_from_end() { -step } else { step };
                self.scroll_offset = self
                    .scroll_offset
                    .saturating_add_signed(step)
                    .min(MAX_SCROLLBACK_LINES);
            }
            NavigationAction::End => self.scroll_offset = 0,
        }
        if self.subscription_for_current_tab() != before {
            self.clear_stream();
        }
    }

    /// Whether the current tab starts at its newest line and counts its scroll offset from the end.
    pub(super) fn scrolls_from_end(&self) -> bool {
        matches!(self.view, DetailTab::Events | DetailTab::Logs)
    }

    fn select_tab(&mut self, view: DetailTab) {
        if view != self.view {
            self.view = view;
            self.scroll_offset = 0;
        }
    }

    fn clear_stream(&mut self) {
        self.lines.clear();
        self.scroll_offset = 0;
        self.stream_error = None;
        self.etcd = None;
        self.host_text = None;
        self.stream_started = false;
    }

    /// Applies an update from the background tasks to the dashboard state.
    pub(super) fn apply_update(&mut self, update: FeedUpdate, now: Instant) {
        match update {
            FeedUpdate::Status(at, status) => {
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.status = Some(*status);
                    machine.unreachable = None;
                }
            }
            FeedUpdate::Unreachable(at, why) => {
                if let Some(machine) = self.machines.get_mut(at) {
                    let since = machine
                        .unreachable
                        .as_ref()
                        .map_or(now, |(since, _)| *since);
                    machine.unreachable = Some((since, why));
                }
            }
            FeedUpdate::StreamStarted => {
                self.clear_stream();
                self.stream_started = true;
            }
            FeedUpdate::Event(event) => self.push(ScrollbackLine {
                time_ms: event.time_ms,
                is_error: is_failure_event(&event.message),
                text: format!("{} {}: {}", event.kind, event.object, event.message),
            }),
            FeedUpdate::Line(line) => self.push(ScrollbackLine {
                time_ms: line.time_ms,
                is_error: line.priority <= 3,
                text: line.message,
            }),
            FeedUpdate::Etcd(status) => {
                self.etcd = Some(*status);
                self.stream_error = None;
            }
            FeedUpdate::Host(subscription, text) => {
                if self.subscription_for_current_tab() == Some(subscription) {
                    self.host_text = Some(text);
                    self.stream_error = None;
                }
            }
            FeedUpdate::StreamFailed(why) => self.stream_error = Some(why),
        }
    }

    fn push(&mut self, mut line: ScrollbackLine) {
        // Replace control characters, so that log content cannot send escape sequences to the
        // terminal.
        line.text = line.text.replace(|c: char| c.is_control(), " ");
        self.stream_error = None;
        self.lines.push_back(line);
        if self.lines.len() > MAX_SCROLLBACK_LINES {
            self.lines.pop_front();
        }
        // Keep the visible lines in place while the user has scrolled back.
        if self.scroll_offset > 0 {
            self.scroll_offset = (self.scroll_offset + 1).min(MAX_SCROLLBACK_LINES);
        }
    }
}

fn move_index(at: usize, step: isize, count: usize) -> usize {
    at.saturating_add_signed(step).min(count.saturating_sub(1))
}

#[cfg(test)]
mod tests;

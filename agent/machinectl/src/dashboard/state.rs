//! The dashboard's state, and how user actions and machine updates change it. This module does no
//! drawing or I/O.

use machine_config::Role;
use std::collections::VecDeque;
use std::time::Instant;

use machine_plan::stable_text::is_failure_event;
use machined_proto::v1::{EtcdStatusResponse, Event, LogLine, StatusResponse};

/// How many event or log lines the dashboard keeps.
pub(super) const KEPT: usize = 1000;

/// The systemd units that the logs view offers.
pub(super) const UNITS: [&str; 7] = [
    "machined",
    "kubelet",
    "containerd",
    "etcd",
    "haproxy",
    "keepalived",
    "systemd-networkd",
];

/// The tab that the lower half of the dashboard shows for the selected machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum View {
    /// The machine's reconcile stages and conditions.
    #[default]
    Stages,
    Events,
    Logs,
    /// The status of the etcd members.
    Etcd,
}

impl View {
    pub(super) const ALL: [(Self, &str); 4] = [
        (Self::Stages, "stages"),
        (Self::Events, "events"),
        (Self::Logs, "logs"),
        (Self::Etcd, "etcd"),
    ];

    fn beside(self, step: usize) -> Self {
        let at = Self::ALL.iter().position(|(view, _)| *view == self);
        Self::ALL[(at.unwrap_or(0) + step) % Self::ALL.len()].0
    }
}

/// The dashboard's last known state of one machine.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) name: String,
    /// The last status received, which is kept while the machine is unreachable.
    pub(super) status: Option<StatusResponse>,
    /// When the machine stopped responding, and the latest error.
    pub(super) silent: Option<(Instant, String)>,
}

/// The events, log or etcd status that the current tab needs, with the index of the machine to
/// fetch it from. Only one subscription is active at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Watch {
    Events(usize),
    Log(usize, &'static str),
    Etcd(usize),
}

/// New data or an error that a background task sends to the dashboard.
#[derive(Debug)]
pub(super) enum News {
    Status(usize, Box<StatusResponse>),
    Silent(usize, String),
    /// The subscription has started or restarted, so its earlier lines are discarded.
    Begins,
    Event(Event),
    Line(LogLine),
    Etcd(Box<EtcdStatusResponse>),
    /// The subscription failed, with the reason.
    Broken(String),
}

/// A navigation action that the user requested with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    /// Moves the machine selection by this many rows.
    Machine(isize),
    View(View),
    NextView,
    ViewBefore,
    /// Moves the unit selection of the logs tab by this many entries.
    Unit(isize),
    /// Scrolls down by this many lines, or up if negative.
    Scroll(isize),
    /// Jumps to the newest line.
    End,
}

/// Everything that the dashboard displays, including the user's selection and scroll position.
#[derive(Debug)]
pub(super) struct Dashboard {
    pub(super) context: String,
    pub(super) machines: Vec<Machine>,
    pub(super) chosen: usize,
    pub(super) view: View,
    unit: usize,
    /// The scroll offset in lines: from the end for events and logs, and from the top for stages
    /// and etcd.
    pub(super) scrolled: usize,
    pub(super) lines: VecDeque<Line>,
    pub(super) etcd: Option<EtcdStatusResponse>,
    pub(super) broken: Option<String>,
    /// Whether the machine has accepted the subscription, even if it has sent no lines yet.
    pub(super) begun: bool,
}

/// An event or log line in the dashboard's scrollback.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) time_ms: i64,
    /// Whether the line reports a failure.
    pub(super) bad: bool,
    pub(super) text: String,
}

impl Dashboard {
    pub(super) fn new(context: &str, names: impl IntoIterator<Item = String>) -> Self {
        let machine = |name| Machine {
            name,
            status: None,
            silent: None,
        };
        Self {
            context: context.to_owned(),
            machines: names.into_iter().map(machine).collect(),
            chosen: 0,
            view: View::default(),
            unit: 0,
            scrolled: 0,
            lines: VecDeque::new(),
            etcd: None,
            broken: None,
            begun: false,
        }
    }

    pub(super) fn unit(&self) -> &'static str {
        UNITS[self.unit]
    }

    pub(super) fn machine(&self) -> Option<&Machine> {
        self.machines.get(self.chosen)
    }

    /// Returns the subscription that the current tab needs, if any.
    pub(super) fn watch(&self) -> Option<Watch> {
        match self.view {
            View::Stages => None,
            View::Events => Some(Watch::Events(self.chosen)),
            View::Logs => Some(Watch::Log(self.chosen, self.unit())),
            View::Etcd => self.member().map(Watch::Etcd),
        }
    }

    /// Returns the index of a machine to query for etcd status: the selected machine if possible,
    /// or else any that responds. Workers are skipped, because they run no etcd member.
    fn member(&self) -> Option<usize> {
        let knows = |at: &usize| {
            let machine = &self.machines[*at];
            let status = machine.status.as_ref();
            machine.silent.is_none()
                && status.is_some_and(|status| status.role != Role::Worker.as_str())
        };
        let chosen = Some(self.chosen).filter(|at| *at < self.machines.len());
        chosen.into_iter().chain(0..self.machines.len()).find(knows)
    }

    /// Applies a user action to the dashboard state.
    pub(super) fn wish(&mut self, wish: Wish) {
        let before = self.watch();
        match wish {
            Wish::Machine(step) => {
                let chosen = moved(self.chosen, step, self.machines.len());
                self.scrolled = if chosen == self.chosen {
                    self.scrolled
                } else {
                    0
                };
                self.chosen = chosen;
            }
            Wish::View(view) => self.turn_to(view),
            Wish::NextView => self.turn_to(self.view.beside(1)),
            Wish::ViewBefore => self.turn_to(self.view.beside(View::ALL.len() - 1)),
            Wish::Unit(step) if self.view == View::Logs => {
                self.unit = self.unit.saturating_add_signed(step).min(UNITS.len() - 1);
            }
            Wish::Unit(_) => {}
            Wish::Scroll(step) => {
                // Events and logs count their offset from the end, so the direction is reversed for
                // them.
                let step = if self.shows_newest() { -step } else { step };
                self.scrolled = self.scrolled.saturating_add_signed(step).min(KEPT);
            }
            Wish::End => self.scrolled = 0,
        }
        if self.watch() != before {
            self.forget();
        }
    }

    /// Whether the current tab starts at its newest line and counts its scroll offset from the end.
    pub(super) fn shows_newest(&self) -> bool {
        matches!(self.view, View::Events | View::Logs)
    }

    fn turn_to(&mut self, view: View) {
        if view != self.view {
            self.view = view;
            self.scrolled = 0;
        }
    }

    fn forget(&mut self) {
        self.lines.clear();
        self.scrolled = 0;
        self.broken = None;
        self.etcd = None;
        self.begun = false;
    }

    /// Applies an update from the background tasks to the dashboard state.
    pub(super) fn hear(&mut self, news: News, now: Instant) {
        match news {
            News::Status(at, status) => {
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.status = Some(*status);
                    machine.silent = None;
                }
            }
            News::Silent(at, why) => {
                if let Some(machine) = self.machines.get_mut(at) {
                    let since = machine.silent.as_ref().map_or(now, |(since, _)| *since);
                    machine.silent = Some((since, why));
                }
            }
            News::Begins => {
                self.forget();
                self.begun = true;
            }
            News::Event(event) => self.push(Line {
                time_ms: event.time_ms,
                bad: is_failure_event(&event.message),
                text: format!("{} {}: {}", event.kind, event.object, event.message),
            }),
            News::Line(line) => self.push(Line {
                time_ms: line.time_ms,
                bad: line.priority <= 3,
                text: line.message,
            }),
            News::Etcd(status) => {
                self.etcd = Some(*status);
                self.broken = None;
            }
            News::Broken(why) => self.broken = Some(why),
        }
    }

    fn push(&mut self, mut line: Line) {
        // Replace control characters, so that log content cannot send escape sequences to the
        // terminal.
        line.text = line.text.replace(|c: char| c.is_control(), " ");
        self.broken = None;
        self.lines.push_back(line);
        if self.lines.len() > KEPT {
            self.lines.pop_front();
        }
        // Keep the visible lines in place while the user has scrolled back.
        if self.scrolled > 0 {
            self.scrolled = (self.scrolled + 1).min(KEPT);
        }
    }
}

fn moved(at: usize, step: isize, count: usize) -> usize {
    at.saturating_add_signed(step).min(count.saturating_sub(1))
}

#[cfg(test)]
mod tests;

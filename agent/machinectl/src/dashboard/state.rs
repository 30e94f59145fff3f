//! What the dashboard shows, and what keys and answers do to it. Nothing here draws, asks or waits.

use machine_config::Role;
use std::collections::VecDeque;
use std::time::Instant;

use machine_plan::stable_text::is_failure_event;
use machined_proto::v1::{EtcdStatusResponse, Event, LogLine, StatusResponse};

/// The lines that are kept of events and of a log.
pub(super) const KEPT: usize = 1000;

/// Units whose logs are looked at, as machines call them.
pub(super) const UNITS: [&str; 7] = [
    "machined",
    "kubelet",
    "containerd",
    "etcd",
    "haproxy",
    "keepalived",
    "systemd-networkd",
];

/// What the lower half shows of the chosen machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum View {
    /// Its stages and conditions.
    #[default]
    Stages,
    Events,
    Logs,
    /// etcd's members.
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

/// One machine.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) name: String,
    /// The last that it said, also while it is silent.
    pub(super) status: Option<StatusResponse>,
    /// Since when it has not answered, and why.
    pub(super) silent: Option<(Instant, String)>,
}

/// What is asked of a machine beside how it is: of one at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Watch {
    Events(usize),
    Log(usize, &'static str),
    Etcd(usize),
}

/// What was heard.
#[derive(Debug)]
pub(super) enum News {
    Status(usize, Box<StatusResponse>),
    Silent(usize, String),
    /// What is watched begins, or begins anew: what was shown of it is gone.
    Begins,
    Event(Event),
    Line(LogLine),
    Etcd(Box<EtcdStatusResponse>),
    /// Why what is watched cannot be had now.
    Broken(String),
}

/// What a person wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    /// The machine so many places on.
    Machine(isize),
    View(View),
    NextView,
    ViewBefore,
    /// The unit so many places on.
    Unit(isize),
    /// So many lines towards the end, or back.
    Scroll(isize),
    /// To the newest line.
    End,
}

/// All of it.
#[derive(Debug)]
pub(super) struct Dashboard {
    pub(super) context: String,
    pub(super) machines: Vec<Machine>,
    pub(super) chosen: usize,
    pub(super) view: View,
    unit: usize,
    /// Lines back from the end; for stages and etcd on from the beginning.
    pub(super) scrolled: usize,
    pub(super) lines: VecDeque<Line>,
    pub(super) etcd: Option<EtcdStatusResponse>,
    pub(super) broken: Option<String>,
    /// Whether what is watched has been answered, if only by nothing.
    pub(super) begun: bool,
}

/// A line of events or of a log.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) time_ms: i64,
    /// Whether something went wrong by it.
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

    /// What has to be asked for what is shown.
    pub(super) fn watch(&self) -> Option<Watch> {
        match self.view {
            View::Stages => None,
            View::Events => Some(Watch::Events(self.chosen)),
            View::Logs => Some(Watch::Log(self.chosen, self.unit())),
            View::Etcd => self.member().map(Watch::Etcd),
        }
    }

    /// Who knows of etcd: the chosen machine, or else one that answers. Workers have no member.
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

    /// Does what a person wants.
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
                // Towards the end is forwards from the beginning, and backwards from the end.
                let step = if self.shows_newest() { -step } else { step };
                self.scrolled = self.scrolled.saturating_add_signed(step).min(KEPT);
            }
            Wish::End => self.scrolled = 0,
        }
        if self.watch() != before {
            self.forget();
        }
    }

    /// Whether the newest is at the end, and shown first.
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

    /// Takes in what was heard.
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
        // A log may hold anything, and must not drive the terminal it is shown on.
        line.text = line.text.replace(|c: char| c.is_control(), " ");
        self.broken = None;
        self.lines.push_back(line);
        if self.lines.len() > KEPT {
            self.lines.pop_front();
        }
        // Who reads older lines keeps them before their eyes.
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

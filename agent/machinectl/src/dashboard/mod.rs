//! The `dashboard` command, a live terminal view of the machines.
//!
//! [`state`] holds the displayed data, `view` draws it, `keys` maps input to actions, and only
//! `feed` contacts the machines.

mod feed;
mod keys;
mod state;
mod view;

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, Receiver};

use crate::args::Common;
use crate::failure::Failure;
use crate::files::plain;
use crate::session::Session;
use feed::Feed;
use keys::Meant;
use state::{Dashboard, News};
use view::Look;

/// How often an idle dashboard is redrawn, to update how long machines have been unreachable.
const TICK: Duration = Duration::from_secs(1);

/// How long a machine may take to respond before the dashboard shows it as unreachable.
const SILENT: Duration = Duration::from_secs(10);

/// The minimum time between redraws, because a log may produce a thousand lines a second.
const FRAME: Duration = Duration::from_millis(50);

/// Runs the dashboard until the user quits.
pub(crate) async fn run(common: &Common) -> Result<(), Failure> {
    let mut session = Session::open(common)?;
    session.limits.call = session.limits.call.min(SILENT);
    session.limits.connect = session.limits.connect.min(SILENT);
    let targets = session.targets()?;
    let dumb = std::env::var_os("TERM").is_none_or(|term| term.is_empty() || term == "dumb");
    if dumb || !std::io::stdout().is_terminal() || !std::io::stdin().is_terminal() {
        return Err(Failure::usage("the dashboard requires an interactive terminal")
            .next("use machinectl status for a one-time report, with -o json for scripts"));
    }
    let names = targets.iter().map(|target| target.label().to_owned());
    let dashboard = Dashboard::new(&session.context.name, names);
    let (send, news) = mpsc::channel(256);
    let feed = Feed::begin(session, targets, send);
    let failed =
        |error: std::io::Error| Failure::failed(format!("cannot draw on the terminal: {}", plain(&error)));
    // This also installs a panic hook that restores the terminal.
    let mut terminal = ratatui::try_init().map_err(failed)?;
    let ended = show(&mut terminal, dashboard, feed, news).await;
    let restored = ratatui::try_restore();
    ended.map_err(failed)?;
    restored.map_err(failed)
}

async fn show(
    terminal: &mut DefaultTerminal,
    mut dashboard: Dashboard,
    mut feed: Feed,
    mut news: Receiver<News>,
) -> std::io::Result<()> {
    // Install the signal handlers before the first frame, so that the terminal is restored when the
    // process is signaled.
    let mut ends = [
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
        signal(SignalKind::hangup())?,
    ];
    let [terminated, interrupted, hung_up] = &mut ends;
    let mut events = typed();
    let colour = std::env::var_os("NO_COLOR").is_none_or(|no| no.is_empty());
    let mut tick = tokio::time::interval(TICK);
    loop {
        terminal.draw(|frame| view::draw(frame, &dashboard, Look { colour }, Instant::now()))?;
        let drawn = Instant::now();
        tokio::select! {
            _ = terminated.recv() => return Ok(()),
            _ = interrupted.recv() => return Ok(()),
            _ = hung_up.recv() => return Ok(()),
            event = events.recv() => match event.as_ref().map(keys::meant) {
                // `None` means that terminal input has closed.
                None | Some(Meant::Quit) => return Ok(()),
                Some(Meant::Wish(wish)) => dashboard.wish(wish),
                Some(Meant::Nothing) => {}
            },
            Some(heard) = news.recv() => {
                dashboard.hear(heard, drawn);
                // Batch the updates that arrive within one frame interval into a single redraw.
                let more = async { while let Some(heard) = news.recv().await { dashboard.hear(heard, drawn) } };
                let _ = tokio::time::timeout(FRAME, more).await;
            }
            _ = tick.tick() => {}
        }
        feed.watch(dashboard.watch());
    }
}

/// Returns a channel of terminal events. Reading them blocks, so a separate thread does it until
/// the process exits.
fn typed() -> Receiver<Event> {
    let (send, events) = mpsc::channel(16);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            if send.blocking_send(event).is_err() {
                return;
            }
        }
    });
    events
}

//! Maintenance mode: a machine without a config waits for one, and prints instructions for sending
//! it on the console.

mod unattended;

use std::convert::Infallible;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use machine_config::medium::Medium;
use machine_node::ledger::Ledger;
use machine_node::network::interfaces;
use machine_node::provision::install::{Installer, medium};
use machine_node::provision::sources;
use machine_node::{Tell, boot};
use machine_pki::Secret;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::api::{self, Anchor, Audit, Ended};
use crate::clock;
use crate::status::Board;

/// How often the config sources are checked. A drive may appear late or be plugged in.
const LOOK: Duration = Duration::from_secs(5);

/// Runs maintenance mode until the machine has a config or `stop` is canceled.
pub async fn run(
    socket: Arc<TcpListener>,
    ledger: Arc<Ledger>,
    audit: Audit,
    board: Arc<Board>,
    stop: CancellationToken,
) -> anyhow::Result<Ended> {
    let folder = Path::new(medium::FOLDER);
    let told = Arc::clone(&board);
    let tell: Tell = Arc::new(move |object, what| {
        told.emit("install", object, what);
    });
    let installer = medium::source(folder).map(|source| Installer::new(source, tell));
    let operators = medium::operators(folder);
    let operators = operators.unwrap_or_else(|error| {
        boot::console(&format!("machined: {error:#}"));
        Default::default()
    });
    let shown = Shown::default();
    let anchor = anchor(operators.enrolment.as_ref(), &shown)?;
    tokio::select! {
        ended = wait(socket, anchor, (ledger, audit, board), (installer, operators), stop) => ended,
        never = announce(shown) => match never {},
    }
}

async fn wait(
    socket: Arc<TcpListener>,
    anchor: Anchor,
    (ledger, audit, board): (Arc<Ledger>, Audit, Arc<Board>),
    (installer, operators): (Option<Arc<Installer>>, Medium),
    stop: CancellationToken,
) -> anyhow::Result<Ended> {
    let anchored = matches!(anchor, Anchor::Credential(_));
    if let Some(installer) = installer {
        tokio::spawn(unattended::run(
            Arc::clone(&installer),
            operators,
            anchored,
            Arc::clone(&board),
        ));
        return Ok(
            api::maintain(socket, anchor, ledger, audit, board, Some(installer), stop).await?,
        );
    }
    let given = given(Arc::clone(&ledger), anchored, Arc::clone(&board));
    let done = stop.child_token();
    let enrolled = api::maintain(socket, anchor, ledger, audit, board, None, done.clone());
    let (mut given, mut enrolled) = (pin!(given), pin!(enrolled));
    tokio::select! {
        ended = &mut enrolled => Ok(ended?),
        generation = &mut given => {
            // A client that is enrolling the machine right now is told that it already has a
            // config.
            done.cancel();
            enrolled.await?;
            Ok(Ended::Enrolled { generation })
        }
    }
}

/// Polls the config sources, stores the first config that appears, and returns its generation.
async fn given(ledger: Arc<Ledger>, anchored: bool, board: Arc<Board>) -> u64 {
    // The ledger has configs that cannot be read, and a source's config may be older than those.
    if ledger.newest() > 0 {
        return std::future::pending().await;
    }
    let tell = |why: &str| {
        boot::console(&format!("machined: cannot load the initial config: {why}"));
        board.emit("config", "source", why);
    };
    asked(async || take(&ledger, anchored).await, tell).await
}

/// Calls `take` until it returns a generation. A repeated error is reported only once, so that the
/// enrolment code stays on the screen.
async fn asked(
    mut take: impl AsyncFnMut() -> anyhow::Result<Option<u64>>,
    tell: impl Fn(&str),
) -> u64 {
    let mut told = String::new();
    loop {
        let pause = match take().await {
            Ok(Some(generation)) => return generation,
            Ok(None) => LOOK,
            Err(error) => {
                let seconds = sources::RETRY.as_secs();
                let why = format!("{error:#}; retrying every {seconds} s");
                if why != told {
                    tell(&why);
                    told = why;
                }
                sources::RETRY
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn take(ledger: &Arc<Ledger>, anchored: bool) -> anyhow::Result<Option<u64>> {
    let Some(found) = sources::first(&Medium::default(), anchored).await? else {
        return Ok(None);
    };
    let accepted = api::first_config(found).await?;
    let ledger = Arc::clone(ledger);
    let kept = tokio::task::spawn_blocking(move || ledger.accept(accepted)).await?;
    Ok(Some(kept?))
}

/// Chooses how the first client is authenticated: with an enrolment bundle from the installer image
/// or a systemd credential, or else with a code on the console.
fn anchor(of_medium: Option<&Secret>, shown: &Shown) -> anyhow::Result<Anchor> {
    let given = match of_medium {
        Some(bundle) => Some((bundle.clone(), "the installer image's enrolment bundle".to_owned())),
        None => sources::credential("machined.enrolment")?,
    };
    let Some((bundle, whose)) = given else {
        return Ok(by_code(shown));
    };
    let anchor = Anchor::from_bundle(&bundle).with_context(|| format!("cannot use {whose}"))?;
    if let Anchor::Credential(own) = &anchor {
        let certificates = own
            .client_authority_pem
            .iter()
            .chain([&own.certificate_pem]);
        match clock::raise_for(certificates.map(String::as_str)) {
            Ok(None) => {}
            Ok(Some(raised)) => tracing::warn!(
                "advanced the clock from {} to {}, the creation time of {whose}",
                clock::day(raised.from_ms),
                clock::day(raised.to_ms)
            ),
            // A client that connects will detect that the clock is wrong.
            Err(why) => tracing::warn!("{why}"),
        }
    }
    boot::console(&boot::maintenance_banner(
        &interfaces::addresses(),
        command(),
        None,
    ));
    Ok(anchor)
}

fn by_code(shown: &Shown) -> Anchor {
    let shown = Arc::clone(shown);
    let show = move |code: &machine_pki::code::EnrolmentCode| {
        let code = Secret::new(code.to_string());
        let text =
            boot::maintenance_banner(&interfaces::addresses(), command(), Some(code.expose()));
        *shown.lock().unwrap_or_else(PoisonError::into_inner) = Some(code);
        boot::console(&text);
    };
    Anchor::Code {
        show: Box::new(show),
    }
}

/// The enrolment code that is shown on the console, if any.
type Shown = Arc<Mutex<Option<Secret>>>;

/// How often the machine's addresses are checked. It is short because someone at the console may be
/// waiting for an address.
const ADDRESSES: Duration = Duration::from_secs(2);

/// Prints the banner again whenever the machine's addresses change. The network often comes up
/// after the agent.
async fn announce(shown: Shown) -> Infallible {
    let mut told = interfaces::addresses();
    loop {
        tokio::time::sleep(ADDRESSES).await;
        let now = interfaces::addresses();
        if now != told && !now.is_empty() {
            let code = shown.lock().unwrap_or_else(PoisonError::into_inner).clone();
            boot::console(&boot::maintenance_banner(
                &now,
                command(),
                code.as_ref().map(Secret::expose),
            ));
        }
        told = now;
    }
}

/// Returns the `machinectl` subcommand that sends this machine its first config.
fn command() -> &'static str {
    if Path::new(medium::FOLDER).is_dir() {
        "install"
    } else {
        "apply-config"
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_source_that_comes_late_is_found_and_what_is_wrong_is_told_once() {
        let mut looks = vec![
            Ok(Some(1)),
            Err("no user-data"),
            Err("cloud-init's"),
            Err("cloud-init's"),
            Ok(None),
            Ok(None),
        ];
        let told = RefCell::new(Vec::new());
        let take = async || looks.pop().unwrap_or(Ok(None)).map_err(anyhow::Error::msg);
        let tell = |why: &str| told.borrow_mut().push(why.to_owned());
        assert_eq!(asked(take, tell).await, 1);
        let told = told.into_inner();
        assert_eq!(told.len(), 2, "{told:?}");
        assert!(told[0].starts_with("cloud-init's; retrying every"), "{told:?}");
    }
}

//! A machine without a config: it waits for one, and says on its console how to bring it.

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

/// Between two looks for a source: a drive may show late, or be plugged in.
const LOOK: Duration = Duration::from_secs(5);

/// Runs until there is a config, or `stop`.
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
            // Whoever is enrolling it now is told that it has a config.
            done.cancel();
            enrolled.await?;
            Ok(Ended::Enrolled { generation })
        }
    }
}

/// Takes the config that a source has, as soon as one has it.
async fn given(ledger: Arc<Ledger>, anchored: bool, board: Arc<Board>) -> u64 {
    // Its configs cannot be read, and what a source has may be older.
    if ledger.newest() > 0 {
        return std::future::pending().await;
    }
    let tell = |why: &str| {
        boot::console(&format!("machined: config: {why}"));
        board.emit("config", "source", why);
    };
    asked(async || take(&ledger, anchored).await, tell).await
}

/// Asks until there is one. What is wrong is told once, or the code would be gone from the screen.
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
                let why = format!("{error:#}; tried again every {seconds} s");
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

/// By what this machine is known: a bundle that the medium has, or one that was given to it as a credential; else a code.
fn anchor(of_medium: Option<&Secret>, shown: &Shown) -> anyhow::Result<Anchor> {
    let given = match of_medium {
        Some(bundle) => Some((bundle.clone(), "the medium's enrolment bundle".to_owned())),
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
                "the clock said {} and was set to {}, when {whose} was made",
                clock::day(raised.from_ms),
                clock::day(raised.to_ms)
            ),
            // It is found to be wrong by who connects.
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

/// The code on the console, if there is one.
type Shown = Arc<Mutex<Option<Secret>>>;

/// Between two looks for addresses: who stands at the console waits for one.
const ADDRESSES: Duration = Duration::from_secs(2);

/// Says on the console where the machine is whenever that changes: the network is often later than the agent.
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

/// What brings a config here.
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
        assert!(told[0].starts_with("cloud-init's; tried again"), "{told:?}");
    }
}

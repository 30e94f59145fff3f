//! Going down: what is asked, and what is done between the answer and the act.

use std::sync::Arc;
use std::time::Duration;

use machine_node::drain::Patience;
use machine_node::release;
use machine_node::shutdown::ShutdownOrder;
use machine_plan::maintenance_lock::Purpose;
use machine_plan::observed::Retire;
use machined_proto::v1;
use tonic::Status;

use super::Machine;
use crate::api::NodeControl;
use crate::api::audit::Record;
use crate::api::peer::Peer;
use crate::status::Board;
use crate::wake::Wake;

/// Between the answer to a reboot, or to a restart of this agent, and the act: time for the answer to leave.
const ANSWER_FIRST: Duration = Duration::from_secs(1);

/// The longest that who is forced asks for its turn.
const FORCED: Duration = Duration::from_secs(2);

/// Seconds that pods are given where the order names none, and at most.
const DRAIN: (u32, u32) = (60, 3600);

/// Seconds that disruption budgets are waited for at most.
const BUDGETS: u32 = 86_400;

/// How the machine is to go down.
#[derive(Debug, Clone)]
pub(super) struct Order {
    drain_seconds: u32,
    budget_seconds: u32,
    force: bool,
    /// Another version that it is to come back with.
    version: Option<release::Order>,
}

impl Order {
    pub(super) fn with(self, version: release::Order) -> Self {
        Self {
            version: Some(version),
            ..self
        }
    }
}

impl From<&v1::UpgradeRequest> for Order {
    fn from(asked: &v1::UpgradeRequest) -> Self {
        Self {
            drain_seconds: asked.drain_seconds,
            budget_seconds: asked.budget_seconds,
            force: asked.force,
            version: None,
        }
    }
}

impl From<v1::RebootRequest> for Order {
    fn from(asked: v1::RebootRequest) -> Self {
        Self {
            drain_seconds: asked.drain_seconds,
            budget_seconds: asked.budget_seconds,
            force: asked.force,
            version: None,
        }
    }
}

impl From<v1::ShutdownRequest> for Order {
    fn from(asked: v1::ShutdownRequest) -> Self {
        Self {
            drain_seconds: asked.drain_seconds,
            budget_seconds: asked.budget_seconds,
            force: asked.force,
            version: None,
        }
    }
}

/// How long pods are given to leave; `None`: they are not asked.
fn drain(order: &Order) -> Result<Option<Patience>, Status> {
    let seconds = match order.drain_seconds {
        0 => DRAIN.0,
        seconds if seconds <= DRAIN.1 => seconds,
        seconds => {
            return Err(Status::invalid_argument(format!(
                "drain_seconds is {seconds}, more than {}",
                DRAIN.1
            )));
        }
    };
    if order.budget_seconds > BUDGETS {
        return Err(Status::invalid_argument(format!(
            "budget_seconds is {}, more than {BUDGETS}",
            order.budget_seconds
        )));
    }
    Ok((!order.force).then(|| Patience {
        pods: Duration::from_secs(seconds.into()),
        budgets: Duration::from_secs(order.budget_seconds.into()),
    }))
}

/// An order to go down, and how.
pub(super) struct GoDown {
    how: Purpose,
    shutdown: ShutdownOrder,
}

impl GoDown {
    /// What the machine serves for others ends while everything else of it is there still. The error
    /// says why it stays.
    async fn last_steps(
        &self,
        control: &dyn NodeControl,
        board: &Board,
        wake: &Wake,
    ) -> Result<(), String> {
        let tell = |ended: Result<(), String>| {
            if let Err(why) = ended {
                board.emit("order", "control plane", why);
            }
        };
        // Others may have gone down while pods left.
        control.may_go_down(self.how).await?;
        self.shutdown.retire(Retire::Controllers);
        wake.wake();
        tell(control.controllers_end().await);
        self.shutdown.retire(Retire::ApiServer);
        wake.wake();
        tell(control.api_server_ends().await);
        // And while that took its time.
        control.may_go_down(self.how).await
    }
}

impl Machine {
    /// Goes down once the answer has left, unless that is refused.
    pub(super) async fn go_down(
        &self,
        how: Purpose,
        peer: &Peer,
        order: Order,
    ) -> Result<(), Status> {
        let (drain, force) = (drain(&order)?, order.force);
        let (method, what) = match (how, &order.version) {
            (Purpose::Shutdown, _) => ("Shutdown", "shutdown"),
            (_, Some(_)) => ("Upgrade", "upgrade"),
            _ => ("Reboot", "reboot"),
        };
        let record = Record::new(peer, method);
        // Before its turn is taken, which the loop would give back again.
        let shutdown = match self.parts.shutdown.begin(how, force) {
            Ok(shutdown) => shutdown,
            // The answer may have been lost: it is on its way, with the time that it gave to pods.
            Err(under_way) if under_way == how => {
                self.parts.audit.note(record).await;
                return Ok(());
            }
            Err(_) => {
                let status = Status::failed_precondition(format!(
                    "cannot {what}: the opposite has been ordered, and pods are leaving for it; --force is heard \
                     all the same"
                ));
                self.parts.audit.note(record.refused(&status)).await;
                return Err(status);
            }
        };
        let record = self.may_go_down(record, how, force).await?;
        shutdown.accept();
        self.parts.audit.note(record).await;
        let control = Arc::clone(&self.parts.control);
        self.afterwards(what, drain, Some(GoDown { how, shutdown }), async move {
            match (how, order.version) {
                (Purpose::Shutdown, _) => control.shutdown().await,
                (_, None) => control.reboot().await,
                (_, Some(version)) => {
                    // Right before it goes: until now any start was this version's.
                    let goes = async {
                        control.start_version(version).await?;
                        control.reboot().await
                    };
                    let Err(why) = goes.await else { return Ok(()) };
                    match control.start_this_version().await {
                        Ok(()) => Err(why),
                        Err(also) => Err(format!("{why}; {also}")),
                    }
                }
            }
        });
        Ok(())
    }

    /// The record, where the machine may go down: asked before anything is done about it.
    async fn may_go_down(
        &self,
        record: Record,
        how: Purpose,
        force: bool,
    ) -> Result<Record, Status> {
        let refused = match force {
            true => return Ok(record),
            false => self.parts.control.may_go_down(how).await,
        };
        match refused {
            Ok(()) => Ok(record),
            Err(why) => {
                let status = Status::failed_precondition(why);
                self.parts.audit.note(record.refused(&status)).await;
                Err(status)
            }
        }
    }

    pub(super) fn afterwards(
        &self,
        what: &'static str,
        drain: Option<Patience>,
        down: Option<GoDown>,
        act: impl Future<Output = Result<(), String>> + Send + 'static,
    ) {
        let board = Arc::clone(&self.parts.board);
        let control = Arc::clone(&self.parts.control);
        let wake = self.parts.wake.clone();
        tokio::spawn(async move {
            tokio::time::sleep(ANSWER_FIRST).await;
            let left = match drain {
                Some(patience) => control.drain(patience).await,
                None => Ok(()),
            };
            // A leader that only goes silent costs the others an election. A restart of the agent
            // costs them nothing.
            if let Some(order) = &down {
                let goes = match drain {
                    Some(_) if left.is_err() => left,
                    Some(_) => order.last_steps(&*control, &board, &wake).await,
                    // Who is forced has its turn if it can, and does not wait for it.
                    None => {
                        let asked = tokio::time::timeout(FORCED, control.may_go_down(order.how));
                        asked.await.map_or(Ok(()), |taken| taken.or(Ok(())))
                    }
                };
                if let Err(why) = goes {
                    board.emit("order", what, format!("{what} called off: {why}"));
                    if order.shutdown.is_alone()
                        && let Err(why) = control.stay().await
                    {
                        board.emit("order", "drain", why);
                    }
                    // The loop gives its turn back.
                    drop(down);
                    wake.wake();
                    return;
                }
                let told = match control.forfeit().await {
                    Ok(next) => next.map(|next| format!("{next} leads now")),
                    Err(why) => Some(format!("this machine may lead still: {why}")),
                };
                if let Some(told) = told {
                    board.emit("order", "etcd", told);
                }
            }
            if let Err(why) = act.await {
                board.emit("order", what, format!("{what} failed: {why}"));
                // Pods may come again, and so may the virtual IP. An agent that ends before this says so in
                // its next run.
                if down.as_ref().is_some_and(|order| order.shutdown.is_alone())
                    && let Err(why) = control.stay().await
                {
                    board.emit("order", "drain", why);
                }
                drop(down);
                wake.wake();
            } else if let Some(down) = down {
                down.shutdown.commit();
            }
        });
    }
}

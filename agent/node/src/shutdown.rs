//! Whether an order to go down is being carried out by this run of the agent. It is in no ledger: who
//! is killed meanwhile takes the order along.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use machine_plan::maintenance_lock::Purpose;
use machine_plan::observed::Retire;

/// Shared by who carries it out and who looks.
#[derive(Debug, Clone, Default)]
pub struct ShutdownState(Arc<Mutex<Orders>>);

#[derive(Debug, Default)]
struct Orders {
    last: u64,
    open: BTreeMap<u64, Order>,
}

#[derive(Debug, Clone, Copy)]
struct Order {
    how: Purpose,
    /// What has ended for it.
    ended: Retire,
    step: ShutdownStep,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShutdownStep {
    /// It may still be refused.
    Asked,
    Accepted,
    /// So has the machine been told: nothing takes it back.
    Told,
}

/// One such order; dropped, it is called off.
#[derive(Debug)]
pub struct ShutdownOrder {
    of: ShutdownState,
    number: u64,
}

impl ShutdownState {
    /// An order is asked for from here on. The error is what another one does that is being carried out; `force`
    /// begins beside it.
    pub fn begin(&self, how: Purpose, force: bool) -> Result<ShutdownOrder, Purpose> {
        let number = self.with(|orders| {
            // One that the machine was told of may have come to nothing since.
            let mut open = orders.open.values();
            let other = open.find(|order| order.step == ShutdownStep::Accepted);
            if let Some(other) = other.filter(|_| !force) {
                return Err(other.how);
            }
            orders.last += 1;
            let order = Order {
                how,
                ended: Retire::Nothing,
                step: ShutdownStep::Asked,
            };
            orders.open.insert(orders.last, order);
            Ok(orders.last)
        })?;
        Ok(ShutdownOrder {
            of: self.clone(),
            number,
        })
    }

    /// Whether one is.
    pub fn in_progress(&self) -> bool {
        self.with(|orders| !orders.open.is_empty())
    }

    /// For what the machine goes down, once that is refused no more.
    pub fn accepted(&self) -> Option<Purpose> {
        self.with(|orders| {
            let mut open = orders.open.values();
            let order = open.find(|order| order.step != ShutdownStep::Asked);
            order.map(|order| order.how)
        })
    }

    /// What is to have ended for it here.
    pub fn retire(&self) -> Retire {
        self.with(|orders| {
            let ended = orders.open.values().map(|order| order.ended);
            ended.max().unwrap_or_default()
        })
    }

    // No step in between leaves anything half done.
    fn with<T>(&self, work: impl FnOnce(&mut Orders) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ShutdownOrder {
    /// These are to end now.
    pub fn retire(&self, what: Retire) {
        self.change(|order| order.ended = what);
    }

    /// It is refused no more.
    pub fn accept(&self) {
        self.change(|order| order.step = ShutdownStep::Accepted);
    }

    /// The machine has been told: nothing takes it back.
    pub fn commit(self) {
        self.change(|order| order.step = ShutdownStep::Told);
    }

    /// Whether the machine stays if this one is called off.
    pub fn is_alone(&self) -> bool {
        self.of.with(|orders| orders.open.len() < 2)
    }

    fn change(&self, change: impl FnOnce(&mut Order)) {
        self.of
            .with(|orders| orders.open.get_mut(&self.number).map(change));
    }
}

impl Drop for ShutdownOrder {
    fn drop(&mut self) {
        self.of.with(|orders| {
            let told = |order: &Order| order.step == ShutdownStep::Told;
            if !orders.open.get(&self.number).is_some_and(told) {
                orders.open.remove(&self.number);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_lasts_as_long_as_any_order_does() {
        let down = ShutdownState::default();
        assert!(!down.in_progress());
        let one = down.begin(Purpose::Shutdown, false).unwrap();
        assert!(one.is_alone());
        drop(down.begin(Purpose::Reboot, false).unwrap());
        assert_eq!(down.accepted(), None, "it may be refused");
        one.accept();
        assert_eq!(down.accepted(), Some(Purpose::Shutdown));
        assert_eq!(
            down.begin(Purpose::Reboot, false).err(),
            Some(Purpose::Shutdown)
        );
        let other = down.clone().begin(Purpose::Reboot, true).unwrap();
        assert!(!one.is_alone());
        other.retire(Retire::ApiServer);
        one.retire(Retire::Controllers);
        assert_eq!(down.retire(), Retire::ApiServer);
        drop(other);
        assert_eq!(down.retire(), Retire::Controllers);
        assert!(down.in_progress());
        drop(one);
        assert_eq!(down.retire(), Retire::Nothing);
        assert!(!down.in_progress());
        down.begin(Purpose::Reboot, false).unwrap().commit();
        assert!(down.in_progress());
        assert!(down.begin(Purpose::Reboot, false).is_ok());
        assert!(
            down.in_progress(),
            "the first is not taken back with the second"
        );
    }
}

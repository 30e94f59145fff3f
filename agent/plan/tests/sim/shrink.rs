//! Shrinks a failing schedule to a short one that fails in the same way.

use crate::schedule::Schedule;

/// Removes steps, first in large chunks and then one at a time, as long as the schedule still
/// fails. Then removes machines that no remaining step uses.
pub(crate) fn shrink(found: &Schedule, fails: impl Fn(&Schedule) -> bool) -> Schedule {
    let mut best = found.clone();
    let mut length = best.steps.len().max(1);
    loop {
        let before = best.steps.len();
        let mut from = 0;
        while from < best.steps.len() {
            let mut fewer = best.clone();
            let to = (from + length).min(fewer.steps.len());
            fewer.steps.drain(from..to);
            if fails(&fewer) {
                best = fewer
            } else {
                from += length
            }
        }
        // Repeat with single steps until a pass removes nothing.
        if length == 1 && best.steps.len() == before {
            break;
        }
        length = (length / 2).max(1);
    }
    for machines in 1..best.machines {
        let named = best.steps.iter().all(|(at, _)| *at < machines);
        let fewer = Schedule {
            machines,
            ..best.clone()
        };
        if named && fails(&fewer) {
            return fewer;
        }
    }
    best
}

#[test]
fn shrinking_keeps_only_the_steps_and_machines_needed_to_fail() {
    use crate::schedule::Event;
    let steps = (0..40).map(|n| (n % 4, Event::Partition(n))).collect();
    let found = Schedule {
        machines: 5,
        formed: false,
        dedicated_etcd: false,
        steps,
    };
    let needed = [(1, Event::Partition(5)), (2, Event::Partition(30))];
    let minimal = shrink(&found, |s| needed.iter().all(|step| s.steps.contains(step)));
    assert_eq!((minimal.machines, minimal.steps), (3, needed.to_vec()));
}

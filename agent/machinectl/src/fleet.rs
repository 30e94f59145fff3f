//! Runs an operation on several machines, concurrently or one at a time, and collects a result for
//! each machine.

use futures_util::StreamExt;
use serde_json::{Value, json};

use crate::failure::{Failure, of_many};
use crate::target::Target;

/// How many machines are contacted concurrently.
pub const AT_ONCE: usize = 16;

/// The result of an operation on one machine.
#[derive(Debug)]
pub struct Outcome<T> {
    /// The machine that the operation ran on.
    pub target: Target,
    /// The operation's value, or its failure.
    pub result: Result<T, Failure>,
}

/// Runs `work` on all targets concurrently, and returns the outcomes in the order of `targets`.
pub async fn ask<T, F>(targets: Vec<Target>, work: impl Fn(Target) -> F) -> Vec<Outcome<T>>
where
    F: Future<Output = Result<T, Failure>>,
{
    let asked = targets.into_iter().map(|target| {
        let answer = work(target.clone());
        async move {
            Outcome {
                target,
                result: answer.await,
            }
        }
    });
    futures_util::stream::iter(asked)
        .buffered(AT_ONCE)
        .collect()
        .await
}

/// The results of running an operation on machines one at a time, stopping at the first failure.
#[derive(Debug)]
pub struct OneByOne<T> {
    /// The outcomes of the machines that were started. Only the last one can be a failure.
    pub outcomes: Vec<Outcome<T>>,
    /// The machines that were not started because an earlier machine failed.
    pub left: Vec<Target>,
}

/// Runs `work` on one target at a time, and stops at the first failure.
pub async fn one_by_one<T, F>(targets: Vec<Target>, work: impl Fn(Target) -> F) -> OneByOne<T>
where
    F: Future<Output = Result<T, Failure>>,
{
    let mut outcomes = Vec::new();
    let mut left = targets.into_iter();
    for target in left.by_ref() {
        let result = work(target.clone()).await;
        let failed = result.is_err();
        outcomes.push(Outcome { target, result });
        if failed {
            break;
        }
    }
    OneByOne {
        outcomes,
        left: left.collect(),
    }
}

impl<T> OneByOne<T> {
    /// Returns the failure that stopped the run, if any, extended with the machines that were not
    /// started and the hint for resuming.
    pub fn conclude(mut self, go_on: Option<String>) -> Result<(), Failure> {
        let Some(Err(failure)) = self.outcomes.pop().map(|last| last.result) else {
            return Ok(());
        };
        let left: Vec<_> = self.left.iter().map(Target::label).collect();
        let mut message = failure.message.clone();
        if !left.is_empty() {
            if let Some(next) = &failure.next {
                message.push_str(&format!("\n  next: {next}"));
            }
            message.push_str(&format!("\nmachines not started: {}", left.join(", ")));
        }
        let next = match (left.is_empty(), failure.next) {
            (true, Some(next)) => Some(next),
            _ => go_on,
        };
        Err(Failure {
            kind: failure.kind,
            message,
            next,
            unimplemented: failure.unimplemented,
        })
    }
}

/// Prints each machine's failure to standard error and returns a summary failure, which sets the
/// exit code. With a single machine, returns its failure unchanged.
pub fn conclude<T>(mut outcomes: Vec<Outcome<T>>) -> Result<(), Failure> {
    let asked = outcomes.len();
    if asked == 1 {
        return outcomes.remove(0).result.map(drop);
    }
    let mut kinds = Vec::new();
    for outcome in outcomes {
        if let Err(failure) = outcome.result {
            kinds.push(failure.kind);
            crate::tell!("error: {failure}");
        }
    }
    of_many(&kinds, asked).map_or(Ok(()), Err)
}

/// Converts the outcomes to a JSON list with one entry per machine, using `to_json` for successful
/// results.
pub fn as_value<T>(outcomes: &[Outcome<T>], shape: impl Fn(&T) -> Value) -> Value {
    let entries = outcomes.iter().map(|outcome| {
        let node = outcome.target.label();
        match &outcome.result {
            Ok(result) => json!({ "node": node, "result": shape(result) }),
            Err(failure) => json!({
                "node": node,
                "error": {
                    "code": failure.kind as u8,
                    "message": failure.message,
                    "next": failure.next,
                },
            }),
        }
    });
    entries.collect()
}

/// Iterates over the successful results, each with its machine's name.
pub fn good<T>(outcomes: &[Outcome<T>]) -> impl Iterator<Item = (&str, &T)> {
    outcomes.iter().filter_map(|outcome| {
        outcome
            .result
            .as_ref()
            .ok()
            .map(|result| (outcome.target.label(), result))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Kind;

    #[tokio::test]
    async fn one_after_the_other_ends_with_the_first_that_fails() {
        let names = |names: &[&str]| -> Vec<Target> {
            names.iter().map(|name| name.parse().unwrap()).collect()
        };
        let work = |target: Target| async move {
            match target.label() {
                "b" => Err(Failure::unreachable("b is unreachable").next("check its console")),
                _ => Ok(()),
            }
        };
        let done = one_by_one(names(&["a", "b", "c", "d"]), work).await;
        assert_eq!(done.outcomes.len(), 2);
        let failure = done.conclude(Some("run the command again".to_owned())).unwrap_err();
        assert_eq!(failure.kind, Kind::Unreachable);
        assert_eq!(
            failure.message,
            "b is unreachable\n  next: check its console\nmachines not started: c, d"
        );
        assert_eq!(failure.next.as_deref(), Some("run the command again"));
        // If no machines remain, the failed machine's own next step is used.
        let done = one_by_one(names(&["a", "b"]), work).await;
        let failure = done.conclude(None).unwrap_err();
        assert_eq!(failure.message, "b is unreachable");
        assert_eq!(failure.next.as_deref(), Some("check its console"));
        assert!(
            one_by_one(names(&["a", "c"]), work)
                .await
                .conclude(None)
                .is_ok()
        );
    }

    #[tokio::test]
    async fn results_keep_the_order_and_one_failure_hides_no_result() {
        let targets: Vec<Target> = ["a", "b", "c"]
            .iter()
            .map(|name| name.parse().unwrap())
            .collect();
        let outcomes = ask(targets, |target| async move {
            match target.label() {
                "b" => Err(Failure::unreachable("b is unreachable")),
                name => Ok(name.to_owned()),
            }
        })
        .await;
        let value = as_value(&outcomes, |name| json!(name));
        assert_eq!(value[0]["result"], "a");
        assert_eq!(value[1]["error"]["code"], 4);
        assert_eq!(good(&outcomes).count(), 2);
        assert_eq!(conclude(outcomes).unwrap_err().kind, Kind::Unreachable);
    }
}

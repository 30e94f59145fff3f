//! The `plan` command, which shows the observed state, desired state or plan of a machine's last
//! reconcile pass.

use machined_proto::v1::{InspectRequest, Intermediate};
use serde_json::{Map, Value, json};

use crate::args::{Common, Format, PlanArgs, What};
use crate::failure::Failure;
use crate::files;
use crate::fleet;
use crate::output;
use crate::session::Session;

/// Prints the plan, desired state or observed state of each selected machine.
pub(super) async fn run(common: &Common, args: PlanArgs) -> Result<(), Failure> {
    let session = &Session::open(common)?;
    let what = match args.what {
        What::Plan => Intermediate::Plan,
        What::Desired => Intermediate::Desired,
        What::Observed => Intermediate::Observed,
    };
    let outcomes = fleet::ask(session.targets()?, |target| async move {
        let link = session.connect(&target).await?;
        let request = InspectRequest { what: what.into() };
        let json = link
            .call("plan", link.machine().inspect(request))
            .await?
            .json;
        serde_json::from_str::<Value>(&json).map_err(|error| {
            Failure::failed(format!(
                "{}: the machine's response is not valid JSON: {error}",
                target.label()
            ))
        })
    })
    .await;
    if matches!((args.what, args.output.format), (What::Plan, Format::Table)) {
        for (node, plan) in fleet::good(&outcomes) {
            files::print(&for_people(node, plan)?)?;
        }
        return fleet::conclude(outcomes);
    }
    let value = fleet::as_value(&outcomes, Clone::clone);
    files::print(&output::encode(&value, args.output.format)?)?;
    fleet::conclude(outcomes)
}

/// Formats the stages of a plan that are not settled, for table output.
fn for_people(node: &str, plan: &Value) -> Result<String, Failure> {
    let stages = plan["stages"].as_array().into_iter().flatten();
    let open = stages.filter(|stage| stage[1]["verdict"] != "settled");
    let open = open.filter_map(|stage| Some((stage[0].as_str()?.to_lowercase(), stage[1].clone())));
    let open: Map<String, Value> = open.collect();
    if open.is_empty() {
        Ok(format!("{node}: nothing to do\n"))
    } else {
        output::encode(&json!({ node: open }), Format::Yaml)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_settled_machine_has_nothing_to_do() {
        let settled = json!({ "verdict": "settled" });
        let mut plan = json!({ "stages": [["host", settled], ["Turn", settled]] });
        assert_eq!(for_people("cp1", &plan).unwrap(), "cp1: nothing to do\n");
        plan["stages"][1][1] = json!({ "verdict": "held", "by": "api" });
        let text = for_people("cp1", &plan).unwrap();
        assert!(
            text.contains("turn:") && text.contains("by: api") && !text.contains("host"),
            "{text}"
        );
    }
}

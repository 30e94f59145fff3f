//! The etcd maintenance commands: `etcd status`, `etcd health`, `etcd alarm` and `etcd defrag`.

use machined_proto::v1::{
    EtcdAlarmsRequest, EtcdDefragmentRequest, EtcdMemberStatus, EtcdStatusRequest,
    EtcdStatusResponse,
};
use serde_json::json;

use super::{call_any_member, member_name};
use crate::args::{AlarmsAction, AlarmsArgs};
use crate::client::session::{GlobalArgs, Session};
use crate::failure::Failure;
use crate::files;
use crate::output::{
    self, OutputArgs, OutputFormat, format_all_healthy, format_mebibytes, format_table, yes_or_no,
};
use crate::reports::etcd::status_to_json;

async fn fetch_status(
    session: &Session,
    verb: &str,
    measure_disks: bool,
) -> Result<EtcdStatusResponse, Failure> {
    let call = async move |mut machine: super::MachineClient| {
        let mut request = tonic::Request::new(EtcdStatusRequest {});
        if measure_disks {
            request
                .metadata_mut()
                .insert(machined_proto::MEASURE_DISKS_KEY, 1_u16.into());
        }
        machine.etcd_status(request).await
    };
    // A machine that has lost its disk reports no members, so try another machine.
    let has_members = |response: &EtcdStatusResponse| !response.members.is_empty();
    Ok(call_any_member(session, verb, call, has_members).await?.1)
}

pub(super) async fn print_member_status(
    session: &Session,
    output: OutputArgs,
) -> Result<(), Failure> {
    let response = fetch_status(session, "etcd status", false).await?;
    output::print_result(output.format, &status_to_json(&response), || {
        let header = [
            "NAME", "VERSION", "DB", "IN USE", "VOTER", "LEADER", "TERM", "INDEX", "APPLIED",
            "ALARMS", "PROBLEMS",
        ];
        let mut text = format_table(&header, response.members.iter().map(row));
        if !response.unread.is_empty() {
            text.push_str(&format!("cannot read from etcd: {}\n", response.unread));
        }
        text
    })
}

fn row(status: &EtcdMemberStatus) -> Vec<String> {
    let member = status.member.clone().unwrap_or_default();
    let or_dash = |text: String| match member.silent.as_str() {
        "" => text,
        _ => "-".to_owned(),
    };
    let problems = status.errors.iter().chain([&member.silent]);
    let problems: Vec<_> = problems.filter(|why| !why.is_empty()).cloned().collect();
    vec![
        member_name(&member),
        or_dash(status.version.clone()),
        or_dash(format_mebibytes(status.db_bytes)),
        or_dash(format_mebibytes(status.db_bytes_in_use)),
        yes_or_no(!member.learner),
        yes_or_no(member.leader),
        or_dash(status.raft_term.to_string()),
        or_dash(status.raft_index.to_string()),
        or_dash(member.applied_index.to_string()),
        status.alarms.join(","),
        problems.join("; "),
    ]
}

pub(super) async fn check_and_print_health(
    session: &Session,
    output: OutputArgs,
) -> Result<(), Failure> {
    let response = fetch_status(session, "etcd health", true).await?;
    let findings = response.findings.iter();
    let value = json!({
        "healthy": response.findings.is_empty(),
        "findings": findings
            .map(|f| json!({ "cause": f.cause, "next": f.next_step }))
            .collect::<Vec<_>>(),
        "advice": response.advice,
    });
    match output.format {
        OutputFormat::Table => {
            let mut text = match response.findings.as_slice() {
                [] => format_all_healthy(response.members.len(), "etcd member"),
                findings => {
                    let rows = findings
                        .iter()
                        .map(|f| vec![f.cause.clone(), f.next_step.clone()]);
                    format_table(&["CAUSE", "NEXT"], rows)
                }
            };
            for advice in &response.advice {
                text.push_str(&format!("advice: {advice}\n"));
            }
            files::print_to_stdout(&text)?;
        }
        format => files::print_to_stdout(&output::to_json_or_yaml(&value, format)?)?,
    }
    match response.findings.len() {
        0 => Ok(()),
        1 => Err(Failure::failed("1 etcd health check failed")),
        count => Err(Failure::failed(format!(
            "{count} etcd health checks failed"
        ))),
    }
}

pub(super) async fn list_or_disarm_alarms(
    session: &Session,
    args: &AlarmsArgs,
) -> Result<(), Failure> {
    let request = EtcdAlarmsRequest {
        disarm: args.verb == AlarmsAction::Disarm,
        force: args.force,
    };
    let call = async move |mut machine: super::MachineClient| machine.etcd_alarms(request).await;
    let (_, response) = call_any_member(session, "etcd alarm", call, |_| true).await?;
    let alarms = response.alarms;
    let value = alarms.iter().map(|alarm| {
        json!({
            "id": format!("{:x}", alarm.member_id),
            "name": alarm.member,
            "alarm": alarm.alarm,
        })
    });
    let value = json!({ "alarms": value.collect::<Vec<_>>(), "disarmed": request.disarm });
    output::print_result(args.output.format, &value, || match alarms.as_slice() {
        [] => "etcd has no alarms\n".to_owned(),
        alarms => {
            let state = if request.disarm { "disarmed" } else { "raised" };
            let rows = alarms
                .iter()
                .map(|a| vec![a.member.clone(), a.alarm.clone(), state.to_owned()]);
            format_table(&["NAME", "ALARM", "STATE"], rows)
        }
    })
}

pub(super) async fn defrag(
    common: &GlobalArgs,
    session: &Session,
    force: bool,
) -> Result<(), Failure> {
    let verb = "etcd defrag";
    let members = if common.node.is_empty() {
        Vec::new()
    } else {
        session
            .targets()?
            .iter()
            .map(|target| target.label().to_owned())
            .collect()
    };
    let request = EtcdDefragmentRequest { members, force };
    let call = async move |mut machine: super::MachineClient| {
        machine.etcd_defragment(request.clone()).await
    };
    let (link, mut stream) = call_any_member(session, verb, call, |_| true).await?;
    // No timeout here: defragmenting a member can take minutes without output, and the machine
    // enforces its own limit.
    while let Some(progress) = stream
        .message()
        .await
        .map_err(|status| link.grpc_status_to_failure(verb, &status))?
    {
        files::print_to_stdout(&format!("{}: {}\n", progress.member, progress.message))?;
    }
    Ok(())
}

//! Issues certificates from the machine CA on the workstation: client certificates for contexts,
//! and enrollment bundles for new machines.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use machine_config::ClusterSecrets;
use machine_pki::{Authority, AuthorityKind, CertificateFacts, LeafRequest, Secret, Usage};

use crate::args::ClientRole;
use crate::command;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::word;
use crate::target::Node;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The certificate name shared by all machines that boot from one installer image and wait for a
/// config. It ends in `.invalid`, so no real host has it.
pub const ANY_MACHINE: &str = "any-machine.machined.invalid";

/// The user, role and lifetime for a new client certificate.
#[derive(Clone, Debug)]
pub struct Client {
    /// The user name, which appears in the audit log.
    pub user: String,
    /// The role, which determines the API calls that the client may make.
    pub role: ClientRole,
    /// How long the certificate is valid.
    pub lifetime: Duration,
}

impl Client {
    /// Returns the default spec: an admin certificate that is valid for a year and named after
    /// `$USER`.
    pub fn admin() -> Self {
        let user = std::env::var("USER").ok().filter(|user| !user.is_empty());
        Self {
            user: user.unwrap_or_else(|| "admin".into()),
            role: ClientRole::Admin,
            lifetime: DAY * 365,
        }
    }
}

/// Returns the hint for renewing a context's client certificate. Non-admins are told to ask an
/// admin, because only admins should have the cluster's secrets.
pub fn renewal(context: &Context, facts: &CertificateFacts) -> String {
    let add = command!(
        "machinectl context add {} --secrets secrets.yaml",
        context.name
    );
    match ClientRole::of(&facts.organizations) {
        Some(ClientRole::Admin) => format!("issue a new client certificate from the cluster's secrets: {add}"),
        role => {
            let role = role.unwrap_or(ClientRole::Reader).word();
            let add = format!("{add} --role {role} --user {}", word(&facts.common_name));
            format!("ask whoever has the cluster's secrets to issue a new client certificate with: {add}")
        }
    }
}

/// Whether a certificate expires within the last tenth of its lifetime, capped at 30 days. `now` is
/// in seconds since the epoch.
pub fn ends_soon(facts: &CertificateFacts, now: i64) -> bool {
    let lives = facts.not_after.saturating_sub(facts.not_before);
    let month = 30 * 24 * 3600;
    facts.not_after.saturating_sub(now) <= month.min(lives / 10)
}

fn authority(secrets: &ClusterSecrets) -> Result<Authority, Failure> {
    secrets.authority(AuthorityKind::Machine).ok_or_else(|| {
        Failure::refused("the secrets do not include the machine CA's private key; they may be a worker's secrets")
            .next("use the cluster's full secrets file")
    })
}

/// Creates a context with a newly issued client certificate.
pub fn new_context(
    name: &str,
    nodes: Vec<Node>,
    secrets: &ClusterSecrets,
    client: &Client,
) -> Result<Context, Failure> {
    let authority = authority(secrets)?;
    let request = LeafRequest {
        common_name: client.user.clone(),
        organizations: vec![client.role.organization()],
        usage: Usage::Client,
        dns: BTreeSet::new(),
        ips: BTreeSet::new(),
        lifetime: client.lifetime,
    };
    let issued = authority
        .issue(&request, SystemTime::now())
        .map_err(|error| Failure::failed(format!("cannot issue a client certificate: {error}")))?;
    Ok(Context {
        name: name.to_owned(),
        nodes,
        ca: authority.certificate_pem().to_owned(),
        certificate: issued.certificate_pem,
        key: issued.key,
    })
}

/// Issues the enrollment bundle that is shared by all machines that boot from one installer image.
pub fn medium_bundle(secrets: &ClusterSecrets, lifetime: Duration) -> Result<Secret, Failure> {
    enrolment_bundle(secrets, ANY_MACHINE, &[], lifetime)
}

/// Issues the PEM bundle that a machine authenticates with on first boot: its certificate, the
/// machine CA and its private key. The bundle is short-lived and meant for one enrollment, so a
/// later leak is harmless.
pub fn enrolment_bundle(
    secrets: &ClusterSecrets,
    name: &str,
    ips: &[IpAddr],
    lifetime: Duration,
) -> Result<Secret, Failure> {
    let authority = authority(secrets)?;
    let request = LeafRequest {
        common_name: name.to_owned(),
        organizations: vec!["machined:enrolment".into()],
        usage: Usage::Server,
        dns: BTreeSet::from([name.to_owned()]),
        ips: ips.iter().copied().collect(),
        lifetime,
    };
    let issued = authority
        .issue(&request, SystemTime::now())
        .map_err(|error| {
            Failure::failed(format!("cannot issue the enrollment bundle for {name}: {error}"))
        })?;
    let mut bundle = String::new();
    for part in [
        &issued.certificate_pem,
        authority.certificate_pem(),
        issued.key.expose(),
    ] {
        bundle.push_str(part.trim_end());
        bundle.push('\n');
    }
    Ok(Secret::new(bundle))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(role: ClientRole, days: u32) -> (Context, CertificateFacts) {
        let text = machine_config::generate::secrets(SystemTime::now()).unwrap();
        let secrets = machine_config::read_secrets(text.expose().as_bytes()).unwrap();
        let client = Client {
            user: "kim".to_owned(),
            role,
            lifetime: DAY * days,
        };
        let context = new_context("demo", Vec::new(), &secrets, &client).unwrap();
        let facts = machine_pki::inspect(&context.certificate).unwrap();
        (context, facts)
    }

    #[test]
    fn an_end_is_near_by_how_long_a_certificate_lives() {
        for (days, early, late) in [(365, 31, 29), (30, 4, 2), (1, 1, 0)] {
            let (_, facts) = holding(ClientRole::Reader, days);
            let left = |days: i64| ends_soon(&facts, facts.not_after - days * 24 * 3600);
            assert_eq!((left(early), left(late)), (false, true), "{days} days");
        }
    }

    #[test]
    fn who_has_no_secrets_is_not_told_to_use_them() {
        let (context, facts) = holding(ClientRole::Reader, 30);
        let told = renewal(&context, &facts);
        assert!(
            told.starts_with("ask whoever has the cluster's secrets") && told.ends_with("--role reader --user kim"),
            "{told}"
        );
        let (context, facts) = holding(ClientRole::Admin, 365);
        assert!(renewal(&context, &facts).starts_with("issue a new client certificate from the cluster's secrets: machinectl context add demo --secrets"));
    }
}

use super::*;
use crate::failure::FailureKind;

fn target() -> Target {
    "cp1=10.0.0.1".parse().unwrap()
}

#[test]
fn unknown_server_ca_is_rejected_with_a_hint_to_use_the_enrolment_code() {
    let error = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
    let failure = tls_error(&target(), &error);
    assert_eq!(failure.kind, FailureKind::NotPermitted);
    assert!(failure.next.unwrap().contains("--code"));
}

#[test]
fn early_connection_close_is_blamed_on_the_client_certificate() {
    let failure = connection_lost(&target(), "status", &ConnectionDiagnostics::default());
    assert_eq!(failure.kind, FailureKind::NotPermitted);
    assert!(failure.message.contains("client certificate"), "{failure}");
}

#[test]
fn each_problem_of_a_rejected_config_is_listed_once() {
    let problem = |line, message: &str| machined_proto::v1::Problem {
        line,
        column: 3,
        path: "machine.role".into(),
        message: message.into(),
        hint: "did you mean `worker`?".into(),
    };
    let details = machined_proto::v1::Problems {
        problems: vec![problem(4, "is unknown"), problem(9, "is missing")],
    };
    let answer = tonic::Status::with_details(
        Code::InvalidArgument,
        "2 problems: 4:3 machine.role: is unknown; …",
        details.encode_to_vec().into(),
    );
    let failure = grpc_error(
        &target(),
        "apply-config",
        &answer,
        &ConnectionDiagnostics::default(),
    );
    assert_eq!(failure.kind, FailureKind::Refused);
    assert_eq!(
        failure.message,
        "cp1: the machine rejected the config: 2 problems\n  4:3 machine.role: is unknown (did \
         you mean `worker`?)\n  9:3 machine.role: is missing (did you mean `worker`?)"
    );
    assert!(failure.next.unwrap().contains("a different version"));
    let conflict = tonic::Status::with_details(
        Code::FailedPrecondition,
        "",
        answer.details().to_vec().into(),
    );
    let failure = grpc_error(
        &target(),
        "apply-config",
        &conflict,
        &ConnectionDiagnostics::default(),
    );
    assert_eq!(failure.next, None);
}

#[test]
fn grpc_status_codes_map_to_failure_kinds() {
    for (code, kind) in [
        (Code::PermissionDenied, FailureKind::NotPermitted),
        (Code::Unavailable, FailureKind::Unreachable),
        (Code::FailedPrecondition, FailureKind::Failed),
        (Code::Unimplemented, FailureKind::Failed),
    ] {
        let answer = tonic::Status::new(code, "because");
        assert_eq!(
            grpc_error(
                &target(),
                "verb",
                &answer,
                &ConnectionDiagnostics::default()
            )
            .kind,
            kind,
            "{code:?}"
        );
    }
}

#[test]
fn certificate_validity_errors_suggest_checking_the_clocks() {
    use rustls::Error as E;
    for error in [
        E::InvalidCertificate(CertificateError::Expired),
        E::InvalidCertificate(CertificateError::NotValidYet),
        E::AlertReceived(AlertDescription::CertificateExpired),
    ] {
        let failure = tls_error(&target(), &error);
        let next = failure.next.unwrap_or_default();
        assert!(next.contains("clock"), "{error}: {next}");
    }
}

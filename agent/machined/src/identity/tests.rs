use machine_node::testing::cluster::{documents_on, enrolled};

use super::*;

#[tokio::test]
async fn api_certificate_renewer_starts_with_renewal_pending_if_the_ca_is_not_valid_yet() {
    let tomorrow = SystemTime::now() + Duration::from_secs(24 * 3600);
    let (_, nodes) = documents_on("10.0.2.15:6443", None, tomorrow);
    for node in nodes {
        let directory = tempfile::tempdir().unwrap();
        let ledger = enrolled(directory.path(), node.to_yaml_stream().expose());
        let (entry, board) = (
            ledger.active_config().unwrap(),
            Arc::<StatusBoard>::default(),
        );
        assert!(
            clock::certificates_valid_from(entry.bundle.secrets.as_ref().unwrap()) > Some(now_ms())
        );
        let identity = ApiCertificateRenewer::new(
            &entry,
            &directory.path().join("identity.pem"),
            Arc::default(),
            board,
        )
        .unwrap();
        assert_eq!(
            identity.signed_ms, None,
            "the certificate must be requested again later"
        );
    }
}

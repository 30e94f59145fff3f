use machine_node::testing::cluster::{documents_on, enrolled};

use super::*;

#[tokio::test]
async fn a_machine_goes_on_though_its_authority_has_not_begun() {
    let tomorrow = SystemTime::now() + Duration::from_secs(24 * 3600);
    let (_, nodes) = documents_on("10.0.2.15:6443", None, tomorrow);
    for node in nodes {
        let directory = tempfile::tempdir().unwrap();
        let ledger = enrolled(directory.path(), node.stream().expose());
        let (entry, board) = (ledger.current().unwrap(), Arc::<Board>::default());
        assert!(clock::begun(entry.bundle.secrets.as_ref().unwrap()) > Some(now_ms()));
        let identity = Identity::new(
            &entry,
            &directory.path().join("identity.pem"),
            Arc::default(),
            board,
        )
        .unwrap();
        assert_eq!(identity.signed, None, "the certificate must be requested again later");
    }
}

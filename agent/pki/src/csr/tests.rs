use std::sync::LazyLock;

use proptest::prelude::*;
use rcgen::string::Ia5String;
use rcgen::{CertificateParams, CustomExtension, DistinguishedName, DnType, KeyPair, SanType};

use super::*;

/// A CSR generated in Go with the same library calls that kubelet uses.
const KUBELET_CSR: &str = "\
-----BEGIN CERTIFICATE REQUEST-----
MIIBNDCB2gIBADAwMRUwEwYDVQQKEwxzeXN0ZW06bm9kZXMxFzAVBgNVBAMTDnN5
c3RlbTpub2RlOncxMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEEcas8Rh1fkij
2ZVafTWTxCKAZ7Z609e7EkDyc9sybpCRyBdAYVIV7oD+9HCTxEEbrGX5AbMMyD6K
g5kKE+gAF6BIMEYGCSqGSIb3DQEJDjE5MDcwNQYDVR0RBC4wLIICdzGCDncxLmV4
YW1wbGUub3JnhwQKAAIQhxD9AAAAAAAAAAAAAAAAAAAWMAoGCCqGSM49BAMCA0kA
MEYCIQCQI9o4D10ipVACSbbYqTiqNzENO5XjwPkcVOErS4TBCwIhALt7H8M9cyfu
1i2GEfE0k9JbjIkje1PzdKCQCouvZdyv
-----END CERTIFICATE REQUEST-----
";

fn params(sans: Vec<SanType>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let name = &mut params.distinguished_name;
    name.push(DnType::CommonName, "system:node:w1");
    name.push(DnType::OrganizationName, "system:nodes");
    params.subject_alt_names = sans;
    params
}

fn signed_csr(params: &CertificateParams) -> String {
    let key = KeyPair::generate().unwrap();
    let request = params.serialize_request(&key).unwrap();
    encode_pem(request.der())
}

/// Returns a signed CSR whose only attribute has this raw value, which need not be valid.
fn csr_with_attribute(value: Vec<u8>) -> String {
    static KEY: LazyLock<KeyPair> = LazyLock::new(|| KeyPair::generate().unwrap());
    let attribute = rcgen::Attribute {
        oid: &[1, 2, 840, 113_549, 1, 9, 14],
        values: value,
    };
    let request = params(Vec::new()).serialize_request_with_attributes(&*KEY, vec![attribute]);
    encode_pem(request.unwrap().der())
}

fn dns(name: &str) -> SanType {
    SanType::DnsName(Ia5String::try_from(name).unwrap())
}

fn rejection_message(pem: &str) -> String {
    inspect_csr(pem).unwrap_err().to_string()
}

#[test]
fn parses_subject_dns_names_and_ip_addresses_of_a_csr() {
    let facts = inspect_csr(KUBELET_CSR).unwrap();
    let expected = CsrFacts {
        common_names: vec!["system:node:w1".to_owned()],
        organizations: vec!["system:nodes".to_owned()],
        dns: ["w1", "w1.example.org"].map(str::to_owned).into(),
        ips: ["10.0.2.16", "fd00::16"]
            .map(|ip| ip.parse().unwrap())
            .into(),
    };
    assert_eq!(facts, expected);

    let sans = vec![
        dns("w1"),
        SanType::IpAddress("fd00::16".parse().unwrap()),
        SanType::IpAddress("::ffff:10.0.2.17".parse().unwrap()),
    ];
    let facts = inspect_csr(&signed_csr(&params(sans))).unwrap();
    let ips = ["10.0.2.17", "fd00::16"].map(|ip| ip.parse().unwrap());
    assert_eq!(facts.ips, ips.into());

    // With this many names, the DER lengths need more than one byte.
    let many = (0..40).map(|n| dns(&format!("node-{n}.example.org")));
    let facts = inspect_csr(&signed_csr(&params(many.collect()))).unwrap();
    assert_eq!(facts.dns.len(), 40);

    let none = inspect_csr(&signed_csr(&params(Vec::new()))).unwrap();
    assert!(none.dns.is_empty() && none.ips.is_empty());
}

#[test]
fn rejects_csr_with_unsupported_names_subject_fields_or_extensions() {
    let mail = SanType::Rfc822Name(Ia5String::try_from("a@example.org").unwrap());
    let uri = SanType::URI(Ia5String::try_from("spiffe://example.org/w1").unwrap());
    for other in [mail, uri] {
        let message = rejection_message(&signed_csr(&params(vec![dns("w1"), other])));
        assert!(
            message.contains("neither DNS names nor IP addresses"),
            "{message}"
        );
    }
    let mut unit = params(vec![dns("w1")]);
    let name = &mut unit.distinguished_name;
    name.push(DnType::OrganizationalUnitName, "more");
    assert!(rejection_message(&signed_csr(&unit)).contains("attributes other than CN and O"));
    // Add a second subject alternative name extension, containing `DNS:evil`.
    let names = [&[0x30, 0x06, 0x82, 0x04][..], b"evil"].concat();
    let mut second = params(vec![dns("w1")]);
    second.custom_extensions = vec![CustomExtension::from_oid_content(&[2, 5, 29, 17], names)];
    assert!(rejection_message(&signed_csr(&second)).contains("must have exactly one extension"));
    let mut other = params(Vec::new());
    let content = vec![0x30, 0x03, 0x01, 0x01, 0xff];
    other.custom_extensions = vec![CustomExtension::from_oid_content(&[2, 5, 29, 19], content)];
    assert!(
        rejection_message(&signed_csr(&other))
            .contains("asks for the unsupported extension 2.5.29.19")
    );
}

#[test]
fn rejects_csr_with_ambiguous_der_encoding() {
    let names = |name: &[u8]| {
        encode_der(
            TAG_OCTET_STRING,
            &encode_der(TAG_SEQUENCE, &encode_der(TAG_DNS_NAME, name)),
        )
    };
    let extension =
        |parts: &[&[u8]]| encode_der(TAG_SEQUENCE, &encode_der(TAG_SEQUENCE, &parts.concat()));
    let own = names(b"w1");
    let plain = extension(&[&SUBJECT_ALT_NAME_OID, &own]);
    let good = csr_with_attribute(encode_der(TAG_SET, &plain));
    assert_eq!(inspect_csr(&good).unwrap().dns, ["w1".to_owned()].into());
    let evil = extension(&[&SUBJECT_ALT_NAME_OID, &names(b"evil")]);
    let critical = extension(&[&SUBJECT_ALT_NAME_OID, &[0x01, 0x01, 0xff], &own]);
    let tail = encode_der(
        TAG_OCTET_STRING,
        &[&own[2..], &encode_der(TAG_DNS_NAME, b"evil")].concat(),
    );
    let unread = extension(&[&SUBJECT_ALT_NAME_OID, &own, &names(b"evil")]);
    let short = [&[TAG_SET, 0x00][..], &plain].concat();
    let length = u8::try_from(plain.len()).unwrap();
    let long = [&[TAG_SET, 0x81, length][..], &plain].concat();
    for value in [
        encode_der(TAG_SET, &[&plain[..], &evil].concat()),
        encode_der(TAG_SET, &[&evil[..], &plain].concat()),
        encode_der(TAG_SET, &critical),
        encode_der(TAG_SET, &extension(&[&SUBJECT_ALT_NAME_OID, &tail])),
        encode_der(TAG_SET, &unread),
        encode_der(TAG_SET, &encode_der(TAG_SEQUENCE, &[])),
        short,
        long,
    ] {
        let read = inspect_csr(&csr_with_attribute(value.clone()));
        assert!(read.is_err(), "{value:02x?}: {read:?}");
    }
    for bytes in [&[10_u8, 0, 2][..], &[], &[0; 5], &[0; 32]] {
        let value = encode_der(
            TAG_OCTET_STRING,
            &encode_der(TAG_SEQUENCE, &encode_der(TAG_IP_ADDRESS, bytes)),
        );
        let value = encode_der(TAG_SET, &extension(&[&SUBJECT_ALT_NAME_OID, &value]));
        let message = rejection_message(&csr_with_attribute(value));
        assert!(
            message.contains("an IP address with an invalid length"),
            "{message}"
        );
    }
}

#[test]
fn csr_must_be_exactly_one_canonical_pem_block() {
    let good = signed_csr(&params(vec![dns("w1")]));
    assert!(inspect_csr(&good).is_ok());
    let other = signed_csr(&params(vec![dns("w2")]));
    let begin = "-----BEGIN CERTIFICATE REQUEST-----\n";
    for text in [
        String::new(),
        "x".to_owned(),
        good.replace("CERTIFICATE REQUEST", "CERTIFICATE"),
        good.replace("CERTIFICATE REQUEST", "NEW CERTIFICATE REQUEST"),
        format!("{good}\n{other}"),
        format!("first\n{good}"),
        format!("{good}\nlast"),
        // Go's PEM parser skips blocks that it cannot parse, so it might read a different block
        // than this parser does.
        good.replace(begin, &format!("{begin}Proc-Type: 4\n\n")),
        good.replace('\n', "\r\n"),
        good.replacen('\n', "\n\n", 2),
    ] {
        assert!(inspect_csr(&text).is_err(), "{text}");
    }
}

#[test]
fn rejects_csr_that_is_tampered_with_truncated_or_has_trailing_bytes() {
    let good = CertificateSigningRequestDer::from_pem_slice(KUBELET_CSR.as_bytes()).unwrap();
    let mut changed = good.to_vec();
    let at = changed.windows(2).position(|two| two == b"w1").unwrap();
    changed[at] = b'x';
    assert!(inspect_csr(&encode_pem(&changed)).is_err());
    let longer = [&good[..], &[0]].concat();
    assert!(rejection_message(&encode_pem(&longer)).contains("bytes after the end of the request"));
    assert!(inspect_csr(&encode_pem(&good[..good.len() - 1])).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 512,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// A correctly signed CSR with corrupted extension bytes must not cause a panic, or yield a
    /// name that is not in those bytes.
    #[test]
    fn corrupted_csr_extension_never_panics_or_invents_names(changes in prop::collection::vec((any::<u16>(), any::<u8>()), 1..4)) {
        let names = [encode_der(TAG_DNS_NAME, b"w1"), encode_der(TAG_IP_ADDRESS, &[10, 0, 2, 16])].concat();
        let value = encode_der(TAG_OCTET_STRING, &encode_der(TAG_SEQUENCE, &names));
        let extension = encode_der(TAG_SEQUENCE, &[&SUBJECT_ALT_NAME_OID[..], &value].concat());
        let mut value = encode_der(TAG_SET, &encode_der(TAG_SEQUENCE, &extension));
        let length = value.len();
        for (place, byte) in changes {
            value[usize::from(place) % length] = byte;
        }
        if let Ok(facts) = inspect_csr(&csr_with_attribute(value.clone())) {
            let bytes = |ip: &IpAddr| match ip {
                IpAddr::V4(ip) => ip.octets().to_vec(),
                IpAddr::V6(ip) => ip.octets().to_vec(),
            };
            let names = facts.dns.iter().map(|name| name.as_bytes().to_vec());
            for name in names.chain(facts.ips.iter().map(bytes)) {
                prop_assert!(value.windows(name.len()).any(|part| part == name));
            }
        }
    }
}

//! Tests the enrolment code's alphabet, checksum and proofs.

use proptest::prelude::*;

use super::*;

#[test]
fn enrolment_code_round_trips_through_text_and_is_redacted_in_debug() {
    let code = EnrolmentCode::generate().unwrap();
    let text = code.to_string();
    assert_eq!(text.len(), 23);
    assert_eq!(EnrolmentCode::parse(&text).unwrap(), code);
    assert_ne!(EnrolmentCode::generate().unwrap(), code);
    assert_eq!(format!("{code:?}"), "<redacted>");
}

#[test]
fn enrolment_code_parser_tolerates_case_spaces_and_lookalike_letters() {
    let code = EnrolmentCode::parse(&with_checksum("1000000000ABCDEFGH")).unwrap();
    let text = code.to_string();
    let tolerated = [
        text.to_lowercase(),
        text.replace('-', " "),
        format!("  {}\n", text.replace('-', "")),
        text.replace('0', "O"),
        text.replace('0', "o").replace('1', "l"),
        text.replace('1', "I"),
    ];
    for typed in tolerated {
        assert_eq!(EnrolmentCode::parse(&typed), Ok(code.clone()), "{typed}");
    }
}

#[test]
fn enrolment_code_errors_distinguish_wrong_length_and_invalid_character() {
    let text = EnrolmentCode::generate().unwrap().to_string();
    assert_eq!(
        EnrolmentCode::parse(""),
        Err(EnrolmentCodeError::Length { given: 0 })
    );
    assert_eq!(
        EnrolmentCode::parse(&text[..22]),
        Err(EnrolmentCodeError::Length { given: 19 })
    );
    assert_eq!(
        EnrolmentCode::parse(&format!("{text}0")),
        Err(EnrolmentCodeError::Length { given: 21 })
    );
    let with_u = format!("U{}", &text[1..]);
    assert_eq!(
        EnrolmentCode::parse(&with_u),
        Err(EnrolmentCodeError::Character {
            character: 'U',
            position: 1
        })
    );
}

/// This test is exhaustive: it tries all 31 other characters in each of the 20 positions, and every
/// swap of two characters in the random part.
#[test]
fn enrolment_code_checksum_detects_one_wrong_character_or_two_swapped_ones() {
    let text: Vec<char> = with_checksum("7Q2MK4F0ZTXW9B3RC6").chars().collect();
    let parse = |text: &[char]| EnrolmentCode::parse(&text.iter().collect::<String>());
    assert!(parse(&text).is_ok());
    for position in 0..CODE_LENGTH {
        for &letter in ALPHABET {
            let mut mistyped = text.clone();
            mistyped[position] = char::from(letter);
            if mistyped != text {
                assert_eq!(parse(&mistyped), Err(EnrolmentCodeError::Checksum));
            }
        }
    }
    for (a, b) in (0..RANDOM_CHARS).flat_map(|a| (0..a).map(move |b| (a, b))) {
        let mut swapped = text.clone();
        swapped.swap(a, b);
        if swapped != text {
            assert_eq!(parse(&swapped), Err(EnrolmentCodeError::Checksum));
        }
    }
}

#[test]
fn enrolment_proof_verifies_only_with_the_same_sender_channel_and_code() {
    let code = EnrolmentCode::generate().unwrap();
    let proof = code.compute_proof(EnrolmentProofSender::Client, b"channel");
    assert!(code.verify_proof(EnrolmentProofSender::Client, b"channel", &proof));
    assert!(!code.verify_proof(EnrolmentProofSender::Machine, b"channel", &proof));
    assert!(!code.verify_proof(EnrolmentProofSender::Client, b"another", &proof));
    assert!(!EnrolmentCode::generate().unwrap().verify_proof(
        EnrolmentProofSender::Client,
        b"channel",
        &proof
    ));
    assert!(!code.verify_proof(EnrolmentProofSender::Client, b"channel", &proof[..31]));
    assert!(!code.verify_proof(EnrolmentProofSender::Client, b"channel", b""));
}

/// The client and the machine may be different builds, so the proof format must not change. The
/// expected values come from an independent tool: `printf 'machined enrolment client\0channel' |
/// openssl dgst -sha256 -hmac <the 20 characters>`.
#[test]
fn enrolment_proof_matches_hmac_sha256_test_vectors() {
    let code = EnrolmentCode::parse(&with_checksum("000000000000000000")).unwrap();
    let hex = |side| data_encoding::HEXLOWER.encode(&code.compute_proof(side, b"channel"));
    assert_eq!(
        hex(EnrolmentProofSender::Client),
        "3521e7869f145abaaa041458bec033c3ad83628ff7e84dd4f143c1006c4de46a"
    );
    assert_eq!(
        hex(EnrolmentProofSender::Machine),
        "3f1b5dd4d17a7399cc26dc831f6d0711e9f1ee33f036be086634b890a3ccdfc7"
    );
}

proptest! {
    #[test]
    fn parse_never_panics(text in any::<String>()) {
        let _ = EnrolmentCode::parse(&text);
    }

    #[test]
    fn parse_never_panics_on_near_misses(text in "[0-9A-Za-z -]{0,40}") {
        let _ = EnrolmentCode::parse(&text);
    }
}

/// Returns the code that has `data` as its random part, followed by the checksum.
fn with_checksum(data: &str) -> String {
    let values: Vec<u8> = data.chars().map(|c| decode_char(c).unwrap()).collect();
    let check = checksum(&values).map(|v| char::from(ALPHABET[usize::from(v)]));
    format!("{data}{}{}", check[0], check[1])
}

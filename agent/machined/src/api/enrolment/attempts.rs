//! Verifies proofs of the console's enrolment code, and rate-limits wrong guesses.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use machine_pki::PkiError;
use machine_pki::code::{EnrolmentCode, EnrolmentProofSender};

use crate::api::listen::client_rate_limit_key;

/// The number of wrong proofs at which the backoff starts, which allows for typing mistakes.
const FREE_ATTEMPTS: u32 = 5;

/// The initial backoff, which doubles with each further wrong proof.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);

/// The upper limit of the backoff after wrong proofs.
const MAX_BACKOFF: Duration = Duration::from_secs(300);

/// The maximum number of source addresses remembered for a wrong guess. The set is cleared when it
/// is full.
const MAX_TRACKED_SOURCES: usize = 1024;

/// The reason why a proof of the enrolment code was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EnrolmentProofError {
    /// The code has already been used to enrol a config.
    #[error("the enrolment code has already been used")]
    CodeUsed,
    /// The client must wait this long before its next attempt.
    #[error("too many wrong enrolment codes: try again in {} s", .0.as_secs() + 1)]
    RateLimited(Duration),
    /// The proof was made with another code or for another TLS connection.
    #[error(
        "enrolment failed: the code does not match the one on this machine's console, or the connection is being intercepted"
    )]
    WrongProof,
}

/// Verifies proofs of the enrolment code. The code does not change after wrong guesses: its 90
/// random bits are enough, and a code read from the console must still be valid when it is typed.
pub struct EnrolmentCodeVerifier(Mutex<EnrolmentCodeVerifierState>);

struct EnrolmentCodeVerifierState {
    code: Option<EnrolmentCode>,
    wrong_proofs: u32,
    not_before: Option<Instant>,
    failed_sources: HashSet<IpAddr>,
}

impl EnrolmentCodeVerifier {
    /// Generates an enrolment code and passes it to `show`.
    pub fn new(show: impl FnOnce(&EnrolmentCode)) -> Result<Self, PkiError> {
        let code = EnrolmentCode::generate()?;
        show(&code);
        Ok(Self(Mutex::new(EnrolmentCodeVerifierState {
            code: Some(code),
            wrong_proofs: 0,
            not_before: None,
            failed_sources: HashSet::new(),
        })))
    }

    /// Verifies the client's proof and returns the machine's own proof.
    ///
    /// The backoff applies only to sources that have guessed wrong. Otherwise anyone on the network
    /// could lock the operator out by guessing continuously.
    pub fn verify_proof(
        &self,
        from: IpAddr,
        exporter: &[u8],
        proof: &[u8],
        now: Instant,
    ) -> Result<[u8; 32], EnrolmentProofError> {
        let (from, mut state) = (client_rate_limit_key(from), self.lock());
        let code = state.code.as_ref().ok_or(EnrolmentProofError::CodeUsed)?;
        if let Some(not_before) = state.not_before.filter(|at| *at > now)
            && state.failed_sources.contains(&from)
        {
            return Err(EnrolmentProofError::RateLimited(not_before - now));
        }
        if code.verify_proof(EnrolmentProofSender::Client, exporter, proof) {
            return Ok(code.compute_proof(EnrolmentProofSender::Machine, exporter));
        }
        state.wrong_proofs = state.wrong_proofs.saturating_add(1);
        if state.failed_sources.len() >= MAX_TRACKED_SOURCES {
            state.failed_sources.clear();
        }
        state.failed_sources.insert(from);
        if state.wrong_proofs >= FREE_ATTEMPTS {
            let doublings = (state.wrong_proofs - FREE_ATTEMPTS).min(8);
            let wait = INITIAL_BACKOFF * 2_u32.pow(doublings);
            state.not_before = Some(now + wait.min(MAX_BACKOFF));
        }
        Err(EnrolmentProofError::WrongProof)
    }

    /// Invalidates the enrolment code, so that all further proofs fail.
    pub fn invalidate_code(&self) {
        self.lock().code = None;
    }

    fn lock(&self) -> MutexGuard<'_, EnrolmentCodeVerifierState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPERATOR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 2, 2));
    const GUESSER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 2, 66));

    fn attempts() -> (EnrolmentCodeVerifier, EnrolmentCode) {
        let mut shown = None;
        let attempts = EnrolmentCodeVerifier::new(|code| shown = Some(code.clone())).unwrap();
        (attempts, shown.unwrap())
    }

    #[test]
    fn valid_proof_is_accepted_but_replayed_or_echoed_proof_is_rejected() {
        let (attempts, code) = attempts();
        let now = Instant::now();
        let valid = code.compute_proof(EnrolmentProofSender::Client, b"channel");
        let machine_proof = attempts
            .verify_proof(OPERATOR, b"channel", &valid, now)
            .unwrap();
        assert!(code.verify_proof(EnrolmentProofSender::Machine, b"channel", &machine_proof));
        assert_eq!(
            attempts.verify_proof(OPERATOR, b"other", &valid, now),
            Err(EnrolmentProofError::WrongProof)
        );
        assert_eq!(
            attempts.verify_proof(OPERATOR, b"channel", &machine_proof, now),
            Err(EnrolmentProofError::WrongProof)
        );
        assert_eq!(
            attempts.verify_proof(OPERATOR, b"channel", b"", now),
            Err(EnrolmentProofError::WrongProof)
        );
    }

    #[test]
    fn wrong_codes_cause_exponential_backoff_only_for_their_source_address() {
        let (attempts, code) = attempts();
        let now = Instant::now();
        for _ in 0..FREE_ATTEMPTS {
            assert_eq!(
                attempts.verify_proof(GUESSER, b"x", b"guess", now),
                Err(EnrolmentProofError::WrongProof)
            );
        }
        let wait = EnrolmentProofError::RateLimited(INITIAL_BACKOFF);
        assert_eq!(
            attempts.verify_proof(GUESSER, b"x", b"guess", now),
            Err(wait)
        );
        let later = now + INITIAL_BACKOFF;
        assert_eq!(
            attempts.verify_proof(GUESSER, b"x", b"guess", later),
            Err(EnrolmentProofError::WrongProof)
        );
        let wait = EnrolmentProofError::RateLimited(INITIAL_BACKOFF * 2);
        assert_eq!(
            attempts.verify_proof(GUESSER, b"x", b"guess", later),
            Err(wait)
        );

        let valid = code.compute_proof(EnrolmentProofSender::Client, b"y");
        assert!(attempts.verify_proof(OPERATOR, b"y", &valid, later).is_ok());
        assert!(matches!(
            attempts.verify_proof(GUESSER, b"y", &valid, later),
            Err(EnrolmentProofError::RateLimited(_))
        ));
    }

    #[test]
    fn wrong_codes_from_many_addresses_do_not_lock_out_the_operator() {
        let (attempts, code) = attempts();
        let now = Instant::now();
        for guesser in 0..100 {
            let guesser = IpAddr::from([10, 0, 3, guesser]);
            let _ = attempts.verify_proof(guesser, b"x", b"guess", now);
        }
        let valid = code.compute_proof(EnrolmentProofSender::Client, b"y");
        assert!(attempts.verify_proof(OPERATOR, b"y", &valid, now).is_ok());
    }

    #[test]
    fn used_enrolment_code_is_rejected() {
        let (attempts, code) = attempts();
        attempts.invalidate_code();
        let proof = code.compute_proof(EnrolmentProofSender::Client, b"x");
        let machine_proof = attempts.verify_proof(OPERATOR, b"x", &proof, Instant::now());
        assert_eq!(machine_proof, Err(EnrolmentProofError::CodeUsed));
    }
}

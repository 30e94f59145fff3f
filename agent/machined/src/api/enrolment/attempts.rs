//! Verifies proofs of the console's enrolment code, and rate-limits wrong guesses.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use machine_pki::PkiError;
use machine_pki::code::{EnrolmentCode, Side};

use crate::api::listen::source;

/// The number of wrong proofs at which the backoff starts, which allows for typing mistakes.
const FREE: u32 = 5;

/// The initial backoff, which doubles with each further wrong proof.
const FIRST_WAIT: Duration = Duration::from_secs(10);

/// The upper limit of the backoff after wrong proofs.
const LONGEST_WAIT: Duration = Duration::from_secs(300);

/// The maximum number of source addresses remembered for a wrong guess. The set is cleared when it
/// is full.
const GUESSED: usize = 1024;

/// The reason why a proof of the enrolment code was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The code has already been used to enrol a config.
    #[error("the enrolment code has already been used")]
    Used,
    /// The client must wait this long before its next attempt.
    #[error("too many wrong enrolment codes: try again in {} s", .0.as_secs() + 1)]
    Wait(Duration),
    /// The proof was made with another code or for another TLS connection.
    #[error(
        "enrolment failed: the code does not match the one on this machine's console, or the connection is being intercepted"
    )]
    Wrong,
}

/// Verifies proofs of the enrolment code. The code does not change after wrong guesses: its 90
/// random bits are enough, and a code read from the console must still be valid when it is typed.
pub struct Attempts(Mutex<AttemptsState>);

struct AttemptsState {
    code: Option<EnrolmentCode>,
    wrong: u32,
    not_before: Option<Instant>,
    guessed: HashSet<IpAddr>,
}

impl Attempts {
    /// Generates an enrolment code and passes it to `show`.
    pub fn new(show: impl FnOnce(&EnrolmentCode)) -> Result<Self, PkiError> {
        let code = EnrolmentCode::generate()?;
        show(&code);
        Ok(Self(Mutex::new(AttemptsState {
            code: Some(code),
            wrong: 0,
            not_before: None,
            guessed: HashSet::new(),
        })))
    }

    /// Verifies the client's proof and returns the machine's own proof.
    ///
    /// The backoff applies only to sources that have guessed wrong. Otherwise anyone on the network
    /// could lock the operator out by guessing continuously.
    pub fn prove(
        &self,
        from: IpAddr,
        exporter: &[u8],
        proof: &[u8],
        now: Instant,
    ) -> Result<[u8; 32], Refusal> {
        let (from, mut state) = (source(from), self.lock());
        let code = state.code.as_ref().ok_or(Refusal::Used)?;
        if let Some(not_before) = state.not_before.filter(|at| *at > now)
            && state.guessed.contains(&from)
        {
            return Err(Refusal::Wait(not_before - now));
        }
        if code.verify(Side::Client, exporter, proof) {
            return Ok(code.proof(Side::Machine, exporter));
        }
        state.wrong = state.wrong.saturating_add(1);
        if state.guessed.len() >= GUESSED {
            state.guessed.clear();
        }
        state.guessed.insert(from);
        if state.wrong >= FREE {
            let doublings = (state.wrong - FREE).min(8);
            let wait = FIRST_WAIT * 2_u32.pow(doublings);
            state.not_before = Some(now + wait.min(LONGEST_WAIT));
        }
        Err(Refusal::Wrong)
    }

    /// Invalidates the enrolment code, so that all further proofs fail.
    pub fn use_up(&self) {
        self.lock().code = None;
    }

    fn lock(&self) -> MutexGuard<'_, AttemptsState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPERATOR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 2, 2));
    const STRANGER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 2, 66));

    fn attempts() -> (Attempts, EnrolmentCode) {
        let mut shown = None;
        let attempts = Attempts::new(|code| shown = Some(code.clone())).unwrap();
        (attempts, shown.unwrap())
    }

    #[test]
    fn a_right_proof_is_answered_and_an_echo_is_wrong() {
        let (attempts, code) = attempts();
        let now = Instant::now();
        let right = code.proof(Side::Client, b"channel");
        let answer = attempts.prove(OPERATOR, b"channel", &right, now).unwrap();
        assert!(code.verify(Side::Machine, b"channel", &answer));
        assert_eq!(
            attempts.prove(OPERATOR, b"other", &right, now),
            Err(Refusal::Wrong)
        );
        assert_eq!(
            attempts.prove(OPERATOR, b"channel", &answer, now),
            Err(Refusal::Wrong)
        );
        assert_eq!(
            attempts.prove(OPERATOR, b"channel", b"", now),
            Err(Refusal::Wrong)
        );
    }

    #[test]
    fn guesses_wait_longer_and_longer_but_not_those_who_did_not_guess() {
        let (attempts, code) = attempts();
        let now = Instant::now();
        for _ in 0..FREE {
            assert_eq!(
                attempts.prove(STRANGER, b"x", b"guess", now),
                Err(Refusal::Wrong)
            );
        }
        let wait = Refusal::Wait(FIRST_WAIT);
        assert_eq!(attempts.prove(STRANGER, b"x", b"guess", now), Err(wait));
        let later = now + FIRST_WAIT;
        assert_eq!(
            attempts.prove(STRANGER, b"x", b"guess", later),
            Err(Refusal::Wrong)
        );
        let wait = Refusal::Wait(FIRST_WAIT * 2);
        assert_eq!(attempts.prove(STRANGER, b"x", b"guess", later), Err(wait));

        let right = code.proof(Side::Client, b"y");
        assert!(attempts.prove(OPERATOR, b"y", &right, later).is_ok());
        assert!(matches!(
            attempts.prove(STRANGER, b"y", &right, later),
            Err(Refusal::Wait(_))
        ));
    }

    #[test]
    fn no_number_of_strangers_takes_the_code_from_who_reads_it() {
        let (attempts, code) = attempts();
        let now = Instant::now();
        for stranger in 0..100 {
            let stranger = IpAddr::from([10, 0, 3, stranger]);
            let _ = attempts.prove(stranger, b"x", b"guess", now);
        }
        let right = code.proof(Side::Client, b"y");
        assert!(attempts.prove(OPERATOR, b"y", &right, now).is_ok());
    }

    #[test]
    fn a_used_code_is_dead() {
        let (attempts, code) = attempts();
        attempts.use_up();
        let proof = code.proof(Side::Client, b"x");
        let answer = attempts.prove(OPERATOR, b"x", &proof, Instant::now());
        assert_eq!(answer, Err(Refusal::Used));
    }
}

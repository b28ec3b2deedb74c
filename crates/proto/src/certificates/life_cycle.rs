//! Decides when to renew or replace a certificate, so that certificates in use stay valid for years
//! (guarantee P7). The same rules apply to every kind of holder. Times are wall-clock milliseconds
//! since 1970, and may jump forwards or backwards.

use serde::{Deserialize, Serialize};

use super::DAY_MS;

/// The maximum tolerated clock skew. Certificates are backdated by this amount.
pub const CLOCK_SLACK_MS: u64 = DAY_MS;
/// Users are warned this long before a certificate expires.
pub const WARNING_MS: u64 = 7 * DAY_MS;

/// The facts that decide whether a certificate is renewed or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldCertificate {
    /// The start of the validity period.
    pub begins_ms: u64,
    /// The end of the validity period.
    pub ends_ms: u64,
    pub standing: Standing,
}

/// A certificate's trust status, independent of its validity period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Issued by the newest authority.
    Current,
    /// Issued by an earlier authority that is still trusted.
    Superseded,
    /// Another host requested this certificate for the holder, so revoking that host would revoke
    /// this certificate too.
    OfOtherHost,
    /// Revoked, or issued by an authority that is no longer trusted.
    Refused,
}

/// The action that a certificate needs, from least to most urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// The certificate is fresh.
    Nothing,
    /// The certificate is at least a day old, or past a third of its lifetime.
    Renewal,
    /// The certificate expires within a week, or a key rotation has superseded its authority.
    UrgentRenewal,
    /// The certificate works, but another host requested it. The holder must generate its own key
    /// and have that key certified.
    NewKey,
    /// The certificate is expired or not yet valid. A renewal is tried first, then a new key.
    Recovery,
    /// The certificate is unusable and cannot be renewed, so its key must be replaced.
    Replacement,
}

impl HeldCertificate {
    /// Returns the action that the certificate needs now.
    pub fn need(&self, now_ms: u64) -> Need {
        // Undo the backdating to get the time of issue.
        let issued_ms = self.begins_ms + CLOCK_SLACK_MS;
        let fresh_ms = DAY_MS.min(self.ends_ms.saturating_sub(issued_ms) / 3);
        let is_valid = (self.begins_ms..self.ends_ms).contains(&now_ms);
        match self.standing {
            Standing::Refused => Need::Replacement,
            Standing::OfOtherHost if is_valid => Need::NewKey,
            Standing::OfOtherHost => Need::Replacement,
            Standing::Current | Standing::Superseded if !is_valid => Need::Recovery,
            Standing::Superseded => Need::UrgentRenewal,
            Standing::Current if now_ms < issued_ms + fresh_ms => Need::Nothing,
            Standing::Current if now_ms + WARNING_MS < self.ends_ms => Need::Renewal,
            Standing::Current => Need::UrgentRenewal,
        }
    }
}

impl Need {
    /// Whether peers accept the certificate.
    pub fn is_usable(self) -> bool {
        self < Need::Recovery
    }
}

/// Exponential back-off after failed renewals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewalAttempts {
    /// The number of consecutive failures.
    failures: u32,
    /// The time of the last attempt.
    at_ms: u64,
    /// The version of the trust list at the last attempt.
    trust: u64,
}

impl RenewalAttempts {
    /// Returns whether the next attempt is due. The back-off ends early if the trust list has
    /// changed or the clock was set back.
    pub fn is_due(&self, now_ms: u64, need: Need, trust_version: u64) -> bool {
        let wait_max_ms = match need {
            Need::Nothing => return false,
            Need::Renewal | Need::NewKey => ROUTINE_WAIT_MAX_MS,
            Need::UrgentRenewal | Need::Recovery | Need::Replacement => URGENT_WAIT_MAX_MS,
        };
        let wait_ms = wait_max_ms.min(BASE_WAIT_MS << self.failures.min(16));
        self.failures == 0
            || trust_version != self.trust
            || !(self.at_ms..self.at_ms.saturating_add(wait_ms)).contains(&now_ms)
    }

    /// Records a renewal attempt, and what the certificate still needs afterwards.
    pub fn note(&mut self, now_ms: u64, remaining_need: Need, trust_version: u64) {
        let failures =
            if remaining_need == Need::Nothing { 0 } else { self.failures.saturating_add(1) };
        *self = RenewalAttempts { failures, at_ms: now_ms, trust: trust_version };
    }
}

/// The base of the back-off. After n failures, the delay is this value times 2 to the power of n.
const BASE_WAIT_MS: u64 = 1_000;
const ROUTINE_WAIT_MAX_MS: u64 = 300_000;
const URGENT_WAIT_MAX_MS: u64 = 30_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::{CERTIFICATE_LIFE_MS, WORKER_LIFE_MS};
    use crate::rng::mix;

    const START_MS: u64 = 20_000 * DAY_MS;

    fn issue_certificate(now_ms: u64, life_ms: u64) -> HeldCertificate {
        HeldCertificate {
            begins_ms: now_ms - CLOCK_SLACK_MS,
            ends_ms: now_ms + life_ms,
            standing: Standing::Current,
        }
    }

    /// A simulated process that renews its certificate.
    struct Holder {
        held: HeldCertificate,
        life_ms: u64,
        attempts: RenewalAttempts,
        request_count: u64,
    }

    impl Holder {
        fn new(life_ms: u64) -> Holder {
            Holder {
                held: issue_certificate(START_MS, life_ms),
                life_ms,
                attempts: RenewalAttempts::default(),
                request_count: 0,
            }
        }

        /// Attempts a renewal if one is due. `authority_ms` is the authority's clock, or `None` if
        /// the authority does not answer.
        fn step(&mut self, now_ms: u64, authority_ms: Option<u64>, trust_version: u64) -> Need {
            if self.attempts.is_due(now_ms, self.held.need(now_ms), trust_version) {
                self.request_count += 1;
                self.held =
                    authority_ms.map_or(self.held, |at_ms| issue_certificate(at_ms, self.life_ms));
                self.attempts.note(now_ms, self.held.need(now_ms), trust_version);
            }
            self.held.need(now_ms)
        }
    }

    #[test]
    fn certificates_stay_usable_for_years_with_outages_of_twenty_days() {
        for (seed, life_ms) in
            (0..40).zip([CERTIFICATE_LIFE_MS, WORKER_LIFE_MS].into_iter().cycle())
        {
            let mut holder = Holder::new(life_ms);
            let first_outage_ms = mix(seed) % (60 * DAY_MS) + DAY_MS;
            for elapsed_ms in (0..800 * DAY_MS).step_by(3_600_000) {
                // The authority is down for 20 days out of every 50.
                let is_down = elapsed_ms >= first_outage_ms
                    && (elapsed_ms - first_outage_ms) % (50 * DAY_MS) < 20 * DAY_MS;
                let now_ms = START_MS + elapsed_ms;
                let need = holder.step(now_ms, (!is_down).then_some(now_ms), 0);
                assert!(need.is_usable(), "seed {seed}, day {}", elapsed_ms / DAY_MS);
                assert!(is_down || holder.held.ends_ms - now_ms >= 21 * DAY_MS, "seed {seed}");
            }
        }
    }

    #[test]
    fn failing_renewals_are_retried_about_twice_a_minute() {
        // The authority either does not answer, or its clock is 400 days behind, so that its new
        // certificates have already expired.
        for authority_ms in [None, Some(START_MS)] {
            let mut holder = Holder::new(CERTIFICATE_LIFE_MS);
            for second in 0..3_600 {
                let need = holder.step(START_MS + 400 * DAY_MS + second * 1_000, authority_ms, 0);
                assert_eq!(need, Need::Recovery);
            }
            assert!((120..130).contains(&holder.request_count), "{}", holder.request_count);
        }
    }

    #[test]
    fn clock_correction_or_key_rotation_triggers_immediate_renewal() {
        let mut holder = Holder::new(CERTIFICATE_LIFE_MS);
        // The clocks are a year ahead. Once they are corrected, the new certificate is not valid
        // yet, and is renewed at once although the last attempt failed.
        let ahead_ms = START_MS + 365 * DAY_MS;
        holder.step(ahead_ms, Some(ahead_ms), 0);
        holder.step(ahead_ms + 2 * DAY_MS, None, 0);
        assert_eq!(holder.held.need(START_MS), Need::Recovery);
        assert_eq!(holder.step(START_MS, Some(START_MS), 0), Need::Nothing);

        // A renewal fails. A key rotation then raises the trust list's version from 0 to 1, which
        // ends the back-off.
        let now_ms = START_MS + 2 * DAY_MS;
        assert_eq!(holder.step(now_ms, None, 0), Need::Renewal);
        holder.held.standing = Standing::Superseded;
        assert_eq!(holder.step(now_ms, Some(now_ms), 1), Need::Nothing);
    }

    #[test]
    fn revoked_or_foreign_key_is_replaced() {
        let need = |standing, now_ms| {
            HeldCertificate { standing, ..issue_certificate(START_MS, DAY_MS) }.need(now_ms)
        };
        assert_eq!(need(Standing::Refused, START_MS), Need::Replacement);
        assert_eq!(need(Standing::OfOtherHost, START_MS), Need::NewKey);
        assert_eq!(need(Standing::OfOtherHost, START_MS + DAY_MS), Need::Replacement);
    }
}

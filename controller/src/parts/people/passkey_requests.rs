//! Unconfirmed passkeys, in memory only: limited in total and per source, and kept for an hour.

use std::time::Duration;

use lucia_people::api::sign_in::PasskeyForm;
use lucia_proto::base::bounded::KeyLabel;
use lucia_proto::base::limits::{PASSKEY_REQUEST_LIFETIME, PASSKEY_REQUESTS_MAX, PASSKEY_REQUESTS_OPEN_PER_SOURCE};
use lucia_proto::pki::key::VerificationCode;

use crate::source::{Source, pick_eviction};

/// The pending requests, in order of arrival.
#[derive(Debug, Default)]
pub(super) struct PasskeyRequests(Vec<PasskeyRequest>);

#[derive(Debug)]
struct PasskeyRequest {
    code: VerificationCode,
    form: PasskeyForm,
    /// Expiry, as time since boot.
    until: Duration,
    source: Source,
}

/// An unconfirmed passkey, which an owner may dismiss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingPasskey {
    /// The code that confirms it.
    pub code: VerificationCode,
    /// The label that its submitter gave it.
    pub label: KeyLabel,
    /// Where it came from: an IPv4 address or an IPv6 /64.
    pub source: String,
}

impl PasskeyRequests {
    /// Adds a request if there is room, and returns how long it stays pending. A second one with the same code is
    /// refused, since a person could not tell them apart.
    pub(super) fn add_and_get_time_left(
        &mut self,
        form: PasskeyForm,
        source: Source,
        now: Duration,
    ) -> Option<Duration> {
        self.remove_expired(now);
        let code = form.verification_code();
        if let Some(existing) = self.0.iter().find(|open| open.code == code) {
            return (existing.form == form).then(|| existing.until.saturating_sub(now));
        }
        let from_here = self.0.iter().filter(|open| open.source == source).count();
        if from_here >= PASSKEY_REQUESTS_OPEN_PER_SOURCE {
            return None;
        }
        if self.0.len() >= PASSKEY_REQUESTS_MAX {
            let entries = self.0.iter().enumerate().map(|(at, open)| (open.source, at));
            let gone = self.0.remove(pick_eviction(entries, &source)?);
            tracing::info!(code = %gone.code, "dropped an unconfirmed passkey from the source with the most pending ones");
        }
        self.0.push(PasskeyRequest { code, form, until: now.saturating_add(PASSKEY_REQUEST_LIFETIME), source });
        Some(PASSKEY_REQUEST_LIFETIME)
    }

    pub(super) fn find(&mut self, code: &VerificationCode, now: Duration) -> Option<&PasskeyForm> {
        self.remove_expired(now);
        self.0.iter().find(|open| open.code == *code).map(|open| &open.form)
    }

    /// Lists the pending requests, oldest first.
    pub(super) fn list_pending(&mut self, now: Duration) -> Vec<WaitingPasskey> {
        self.remove_expired(now);
        let waiting = self.0.iter().map(|open| WaitingPasskey {
            code: open.code.clone(),
            label: open.form.label.clone(),
            source: open.source.to_string(),
        });
        waiting.collect()
    }

    /// Removes a request, and returns whether it was pending.
    pub(super) fn remove(&mut self, code: &VerificationCode) -> bool {
        let before = self.0.len();
        self.0.retain(|open| open.code != *code);
        self.0.len() < before
    }

    pub(super) fn remove_expired(&mut self, now: Duration) {
        self.0.retain(|open| now < open.until);
    }
}

//! Stateless challenges: an id that only we can create, a nonce derived from it, and the set of ids used in the last
//! two minutes.
//!
//! A flood of challenge requests, or of proofs over forged challenges, costs no memory and no public-key work. Age is
//! measured by `CLOCK_BOOTTIME`, so steps of the wall clock do not affect it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_proto::base::challenge::{ChallengeId, NextChallenge, Nonce, Scope};
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{CHALLENGE_LIFETIME, OWNER_PROOFS_PER_SECOND, PROOFS_PER_SECOND, SOURCES_MAX};
use lucia_proto::base::time::Clock;
use lucia_proto::owners::owner::OwnerId;
use ring::hmac;

use crate::config::SourceBinding;
use crate::lock::lock;
use crate::refusal::Refusal;
use crate::source::{Rate, Source, TokenBucket, TokenBuckets};

/// Bits of an id's tag: a forged id passes once in 2^48.
const TAG_BITS: u32 = 48;
/// Bits of the counter that tells ids of one millisecond apart.
const COUNTER_BITS: u32 = 26;
const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;
/// Accepted discoveries of unknown keys from one source in one second: a room full of machines.
const DISCOVERIES_PER_SOURCE: u32 = 20;
/// The same limit for all sources together, which bounds the used set. It takes twenty sources to reach it.
const DISCOVERIES_PER_SECOND: u32 = 400;
const SECOND: Duration = Duration::from_secs(1);
const ID_LABEL: &[u8] = b"lucia-challenge-id-v1";
const NONCE_LABEL: &[u8] = b"lucia-nonce-v1";

/// Issues and checks challenges. Several controllers would have to share the key and the used ids.
pub struct Challenges {
    key: hmac::Key,
    clock: Arc<dyn Clock>,
    binding: SourceBinding,
    /// Wall time minus time since boot at the start, in milliseconds.
    origin: i128,
    counter: AtomicU64,
    used: Mutex<UsedChallenges>,
}

/// Whose proof consumes a challenge.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChallengeUser<'a> {
    /// A machine or node in the journal.
    Machine(&'a NodeId),
    /// A member of the roster.
    Owner(&'a OwnerId),
    /// Their read-only session. Counted separately, so that a stolen one cannot keep its owner from ending it.
    ReadOnly(&'a OwnerId),
    /// An unknown key.
    Stranger(Source),
}

struct UsedChallenges {
    /// Each id packed by [`pack_sortable_id`], so that the oldest sort first and each takes 16 bytes.
    ids: BTreeSet<u128>,
    /// Only known identities enter these three, so they are bounded by the limits on machines and owners.
    machines: TokenBuckets<NodeId>,
    owners: TokenBuckets<OwnerId>,
    read_only: TokenBuckets<OwnerId>,
    strangers: TokenBuckets<Source>,
    all_strangers: TokenBucket,
}

impl Default for UsedChallenges {
    fn default() -> Self {
        let proofs = Rate::new(PROOFS_PER_SECOND, SECOND);
        Self {
            ids: BTreeSet::new(),
            machines: TokenBuckets::new(proofs, usize::MAX),
            owners: TokenBuckets::new(Rate::new(OWNER_PROOFS_PER_SECOND, SECOND), usize::MAX),
            read_only: TokenBuckets::new(Rate::new(OWNER_PROOFS_PER_SECOND, SECOND), usize::MAX),
            strangers: TokenBuckets::new(Rate::new(DISCOVERIES_PER_SOURCE, SECOND), SOURCES_MAX),
            all_strangers: TokenBucket::default(),
        }
    }
}

impl UsedChallenges {
    fn charge_rate_limit(&mut self, user: ChallengeUser<'_>, now: Duration) -> Result<(), Refusal> {
        let (most, allowed) = match user {
            ChallengeUser::Machine(id) => (PROOFS_PER_SECOND, self.machines.try_take_token(id, now)),
            ChallengeUser::Owner(id) => (OWNER_PROOFS_PER_SECOND, self.owners.try_take_token(id, now)),
            ChallengeUser::ReadOnly(id) => (OWNER_PROOFS_PER_SECOND, self.read_only.try_take_token(id, now)),
            ChallengeUser::Stranger(source) => {
                let all = Rate::new(DISCOVERIES_PER_SECOND, SECOND);
                let allowed =
                    self.strangers.try_take_token(&source, now) && self.all_strangers.try_take_token(all, now);
                (DISCOVERIES_PER_SOURCE, allowed)
            }
        };
        if allowed {
            return Ok(());
        }
        Err(Refusal::new(Code::TooManyRequests, format!("More than {most} calls within 1 s.")))
    }
}

impl Challenges {
    pub(crate) fn new(secret: &[u8; 32], binding: SourceBinding, clock: Arc<dyn Clock>) -> Self {
        let origin = i128::from(clock.now().secs()) * 1000 - duration_to_millis(clock.since_boot());
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, secret),
            clock,
            binding,
            origin,
            counter: AtomicU64::new(0),
            used: Mutex::default(),
        }
    }

    /// Issues a challenge for `scope`. One goes with each answer and each `challenge_refused`, and answers `GET
    /// .../challenge` for any machine or node id.
    pub fn issue(&self, scope: &Scope, from: IpAddr) -> NextChallenge {
        let at = self.monotonic_unix_millis();
        let counter = self.counter.fetch_add(1, Ordering::Relaxed) & COUNTER_MASK;
        let address = self.address_binding_text(from);
        let rest = (u128::from(counter) << TAG_BITS) | u128::from(self.id_auth_tag(at, counter, scope, &address));
        let challenge_id = ChallengeId::from_parts(at, rest);
        let nonce = self.derive_nonce(&challenge_id, scope, &address);
        // Use the wall clock, so that a machine that booted with the wrong time reports the right one once it is set.
        let server_time = self.clock.now();
        NextChallenge { challenge_id, nonce, expires_at: server_time.plus(CHALLENGE_LIFETIME), server_time }
    }

    /// Returns the nonce of an unused challenge that we issued for this scope and caller less than two minutes ago.
    pub(crate) fn verify_and_derive_nonce(
        &self,
        id: &ChallengeId,
        scope: &Scope,
        from: IpAddr,
    ) -> Result<Nonce, Refusal> {
        let (at, rest) = id.parts();
        let address = self.address_binding_text(from);
        let counter = u64::try_from(rest >> TAG_BITS).unwrap_or(u64::MAX);
        let tag = u64::try_from(rest & ((1 << TAG_BITS) - 1)).unwrap_or(u64::MAX);
        // A single integer comparison takes the same time whichever bit differs.
        if self.id_auth_tag(at, counter, scope, &address) ^ tag != 0 {
            return Err(Refusal::bad_challenge(
                "the challenge is unknown, was issued for another scope or address, or predates the last restart",
            ));
        }
        if self.is_expired(at) {
            return Err(Refusal::bad_challenge("the challenge is older than 2 min"));
        }
        if lock(&self.used).ids.contains(&pack_sortable_id(at, rest)) {
            return Err(Refusal::bad_challenge("the challenge was already used"));
        }
        Ok(self.derive_nonce(id, scope, &address))
    }

    /// Counts a call of this owner that comes without a challenge, at the same rate.
    pub(crate) fn charge_owner_rate_limit(&self, owner: &OwnerId) -> Result<(), Refusal> {
        lock(&self.used).charge_rate_limit(ChallengeUser::Owner(owner), self.clock.since_boot())
    }

    /// Consumes a challenge whose proof is valid. Only one of two concurrent calls succeeds.
    pub(crate) fn consume(&self, id: &ChallengeId, user: ChallengeUser<'_>) -> Result<(), Refusal> {
        let (at, rest) = id.parts();
        let mut used = lock(&self.used);
        // Check again under the lock, so that an id that was pruned for its age is not taken for unused.
        if self.is_expired(at) {
            return Err(Refusal::bad_challenge("the challenge is older than 2 min"));
        }
        if used.ids.contains(&pack_sortable_id(at, rest)) {
            return Err(Refusal::bad_challenge("the challenge was already used"));
        }
        used.charge_rate_limit(user, self.clock.since_boot())?;
        used.ids.insert(pack_sortable_id(at, rest));
        Ok(())
    }

    pub(crate) fn prune_expired(&self) {
        let now = self.monotonic_unix_millis();
        let oldest = now.saturating_sub(lifetime_millis());
        let mut used = lock(&self.used);
        used.ids = used.ids.split_off(&pack_sortable_id(oldest, 0));
        let now = self.clock.since_boot();
        used.machines.drop_full_buckets(now);
        used.owners.drop_full_buckets(now);
        used.read_only.drop_full_buckets(now);
        used.strangers.drop_full_buckets(now);
    }

    pub(crate) fn used_count(&self) -> usize {
        lock(&self.used).ids.len()
    }

    /// Wall time at the start plus elapsed time, so it never jumps while we run.
    fn monotonic_unix_millis(&self) -> u64 {
        u64::try_from(self.origin + duration_to_millis(self.clock.since_boot())).unwrap_or(0)
    }

    fn is_expired(&self, issued_at_millis: u64) -> bool {
        let now = self.monotonic_unix_millis();
        issued_at_millis > now || now - issued_at_millis > lifetime_millis()
    }

    fn address_binding_text(&self, from: IpAddr) -> String {
        match self.binding {
            SourceBinding::Strict => from.to_canonical().to_string(),
            SourceBinding::Log | SourceBinding::Off => String::new(),
        }
    }

    fn id_auth_tag(&self, issued_at_millis: u64, counter: u64, scope: &Scope, address: &str) -> u64 {
        let (at, counter) = (issued_at_millis.to_be_bytes(), counter.to_be_bytes());
        let parts: [&[u8]; 6] = [ID_LABEL, &at, &counter, scope.as_str().as_bytes(), b"\0", address.as_bytes()];
        let tag = self.hmac_concatenated(&parts);
        tag.as_ref().iter().take(6).fold(0, |value, byte| (value << 8) | u64::from(*byte))
    }

    fn derive_nonce(&self, id: &ChallengeId, scope: &Scope, address: &str) -> Nonce {
        let parts: [&[u8]; 7] =
            [NONCE_LABEL, b"\0", id.as_str().as_bytes(), b"\0", scope.as_str().as_bytes(), b"\0", address.as_bytes()];
        let tag = self.hmac_concatenated(&parts);
        let mut bytes = [0; 32];
        bytes.iter_mut().zip(tag.as_ref()).for_each(|(to, from)| *to = *from);
        Nonce::from_bytes(&bytes)
    }

    fn hmac_concatenated(&self, parts: &[&[u8]]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.key);
        parts.iter().for_each(|part| context.update(part));
        context.sign()
    }
}

/// Returns an id's position in issue order, which is unique and grows with time.
pub(super) fn issue_sequence(id: &ChallengeId) -> u128 {
    let (at, rest) = id.parts();
    pack_sortable_id(at, rest)
}

/// Packs an id's time (48 bits) and remainder (74 bits) into one number that grows with time.
const fn pack_sortable_id(issued_at_millis: u64, low_bits: u128) -> u128 {
    ((issued_at_millis as u128) << (COUNTER_BITS + TAG_BITS)) | low_bits
}

fn duration_to_millis(span: Duration) -> i128 {
    i128::try_from(span.as_millis()).unwrap_or(i128::MAX)
}

fn lifetime_millis() -> u64 {
    u64::try_from(CHALLENGE_LIFETIME.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;

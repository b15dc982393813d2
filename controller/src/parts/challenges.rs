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
use lucia_proto::base::limits::{CHALLENGE_LIFETIME, PROOFS_PER_SECOND, SOURCES_MAX};
use lucia_proto::base::time::Clock;
use lucia_proto::owners::owner::OwnerId;
use ring::hmac;

use crate::config::SourceBinding;
use crate::lock::lock;
use crate::refusal::Refusal;
use crate::source::{Bucket, Buckets, Rate, Source};

/// Bits of an id's tag: a forged id passes once in 2^48.
const TAG_BITS: u32 = 48;
/// Bits of the counter that tells ids of one millisecond apart.
const COUNTER_BITS: u32 = 26;
const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;
/// Accepted discoveries of unknown keys from one source in one second: a room full of machines.
const DISCOVERIES_PER_SOURCE: u32 = 20;
/// The same limit for all sources together, which bounds the used set. It takes twenty sources to reach it.
const DISCOVERIES_PER_SECOND: u32 = 400;
/// Proofs of one person in a second. Reading the results of an order takes a call for each node.
pub(super) const OWNER_PROOFS_PER_SECOND: u32 = 40;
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
    /// Each id packed by [`pack_id`], so that the oldest sort first and each takes 16 bytes.
    ids: BTreeSet<u128>,
    /// Only known identities enter these three, so they are bounded by the limits on machines and owners.
    machines: Buckets<NodeId>,
    owners: Buckets<OwnerId>,
    read_only: Buckets<OwnerId>,
    strangers: Buckets<Source>,
    all_strangers: Bucket,
}

impl Default for UsedChallenges {
    fn default() -> Self {
        let proofs = Rate::new(PROOFS_PER_SECOND, SECOND);
        Self {
            ids: BTreeSet::new(),
            machines: Buckets::new(proofs, usize::MAX),
            owners: Buckets::new(Rate::new(OWNER_PROOFS_PER_SECOND, SECOND), usize::MAX),
            read_only: Buckets::new(Rate::new(OWNER_PROOFS_PER_SECOND, SECOND), usize::MAX),
            strangers: Buckets::new(Rate::new(DISCOVERIES_PER_SOURCE, SECOND), SOURCES_MAX),
            all_strangers: Bucket::default(),
        }
    }
}

impl UsedChallenges {
    /// Counts a call against the caller's rate.
    fn check_rate(&mut self, user: ChallengeUser<'_>, now: Duration) -> Result<(), Refusal> {
        let (most, allowed) = match user {
            ChallengeUser::Machine(id) => (PROOFS_PER_SECOND, self.machines.take(id, now)),
            ChallengeUser::Owner(id) => (OWNER_PROOFS_PER_SECOND, self.owners.take(id, now)),
            ChallengeUser::ReadOnly(id) => (OWNER_PROOFS_PER_SECOND, self.read_only.take(id, now)),
            ChallengeUser::Stranger(source) => {
                let all = Rate::new(DISCOVERIES_PER_SECOND, SECOND);
                let allowed = self.strangers.take(&source, now) && self.all_strangers.take(all, now);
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
        let origin = i128::from(clock.now().secs()) * 1000 - millis(clock.since_boot());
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
        let at = self.server_millis();
        let counter = self.counter.fetch_add(1, Ordering::Relaxed) & COUNTER_MASK;
        let address = self.bound_address(from);
        let rest = (u128::from(counter) << TAG_BITS) | u128::from(self.tag(at, counter, scope, &address));
        let challenge_id = ChallengeId::from_parts(at, rest);
        let nonce = self.nonce(&challenge_id, scope, &address);
        // Use the wall clock, so that a machine that booted with the wrong time reports the right one once it is set.
        let server_time = self.clock.now();
        NextChallenge { challenge_id, nonce, expires_at: server_time.plus(CHALLENGE_LIFETIME), server_time }
    }

    /// Returns the nonce of an unused challenge that we issued for this scope and caller less than two minutes ago.
    pub(crate) fn verify(&self, id: &ChallengeId, scope: &Scope, from: IpAddr) -> Result<Nonce, Refusal> {
        let (at, rest) = id.parts();
        let address = self.bound_address(from);
        let counter = u64::try_from(rest >> TAG_BITS).unwrap_or(u64::MAX);
        let tag = u64::try_from(rest & ((1 << TAG_BITS) - 1)).unwrap_or(u64::MAX);
        // A single integer comparison takes the same time whichever bit differs.
        if self.tag(at, counter, scope, &address) ^ tag != 0 {
            return Err(Refusal::bad_challenge(
                "the challenge is unknown, was issued for another scope or address, or predates the last restart",
            ));
        }
        if self.is_expired(at) {
            return Err(Refusal::bad_challenge("the challenge is older than 2 min"));
        }
        if lock(&self.used).ids.contains(&pack_id(at, rest)) {
            return Err(Refusal::bad_challenge("the challenge was already used"));
        }
        Ok(self.nonce(id, scope, &address))
    }

    /// Counts a call of this owner that comes without a challenge, at the same rate.
    pub(crate) fn check_owner_rate(&self, owner: &OwnerId) -> Result<(), Refusal> {
        lock(&self.used).check_rate(ChallengeUser::Owner(owner), self.clock.since_boot())
    }

    /// Consumes a challenge whose proof is valid. Only one of two concurrent calls succeeds.
    pub(crate) fn consume(&self, id: &ChallengeId, user: ChallengeUser<'_>) -> Result<(), Refusal> {
        let (at, rest) = id.parts();
        let mut used = lock(&self.used);
        // Check again under the lock, so that an id that was pruned for its age is not taken for unused.
        if self.is_expired(at) {
            return Err(Refusal::bad_challenge("the challenge is older than 2 min"));
        }
        if used.ids.contains(&pack_id(at, rest)) {
            return Err(Refusal::bad_challenge("the challenge was already used"));
        }
        used.check_rate(user, self.clock.since_boot())?;
        used.ids.insert(pack_id(at, rest));
        Ok(())
    }

    /// Forgets used ids that have expired anyway.
    pub(crate) fn prune_expired(&self) {
        let now = self.server_millis();
        let oldest = now.saturating_sub(lifetime_millis());
        let mut used = lock(&self.used);
        used.ids = used.ids.split_off(&pack_id(oldest, 0));
        let now = self.clock.since_boot();
        used.machines.drop_full_buckets(now);
        used.owners.drop_full_buckets(now);
        used.read_only.drop_full_buckets(now);
        used.strangers.drop_full_buckets(now);
    }

    /// Returns how many used ids are stored.
    pub(crate) fn used_count(&self) -> usize {
        lock(&self.used).ids.len()
    }

    /// Wall time at the start plus elapsed time, so it never jumps while we run.
    fn server_millis(&self) -> u64 {
        u64::try_from(self.origin + millis(self.clock.since_boot())).unwrap_or(0)
    }

    fn is_expired(&self, at: u64) -> bool {
        let now = self.server_millis();
        at > now || now - at > lifetime_millis()
    }

    fn bound_address(&self, from: IpAddr) -> String {
        match self.binding {
            SourceBinding::Strict => from.to_canonical().to_string(),
            SourceBinding::Log | SourceBinding::Off => String::new(),
        }
    }

    fn tag(&self, at: u64, counter: u64, scope: &Scope, address: &str) -> u64 {
        let (at, counter) = (at.to_be_bytes(), counter.to_be_bytes());
        let parts: [&[u8]; 6] = [ID_LABEL, &at, &counter, scope.as_str().as_bytes(), b"\0", address.as_bytes()];
        let tag = self.mac(&parts);
        tag.as_ref().iter().take(6).fold(0, |value, byte| (value << 8) | u64::from(*byte))
    }

    fn nonce(&self, id: &ChallengeId, scope: &Scope, address: &str) -> Nonce {
        let parts: [&[u8]; 7] =
            [NONCE_LABEL, b"\0", id.as_str().as_bytes(), b"\0", scope.as_str().as_bytes(), b"\0", address.as_bytes()];
        let tag = self.mac(&parts);
        let mut bytes = [0; 32];
        bytes.iter_mut().zip(tag.as_ref()).for_each(|(to, from)| *to = *from);
        Nonce::from_bytes(&bytes)
    }

    fn mac(&self, parts: &[&[u8]]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.key);
        parts.iter().for_each(|part| context.update(part));
        context.sign()
    }
}

/// Returns an id's position in issue order, which is unique and grows with time.
pub(super) fn issue_order(id: &ChallengeId) -> u128 {
    let (at, rest) = id.parts();
    pack_id(at, rest)
}

/// Packs an id's time (48 bits) and remainder (74 bits) into one number that grows with time.
const fn pack_id(at: u64, rest: u128) -> u128 {
    ((at as u128) << (COUNTER_BITS + TAG_BITS)) | rest
}

fn millis(span: Duration) -> i128 {
    i128::try_from(span.as_millis()).unwrap_or(i128::MAX)
}

fn lifetime_millis() -> u64 {
    u64::try_from(CHALLENGE_LIFETIME.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;

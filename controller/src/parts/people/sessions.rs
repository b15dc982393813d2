//! Sessions of the page. They are in memory only, so a restart ends them all.
//!
//! The browser holds 32 random bytes and we store their hash, so reading this memory or a log does not yield a cookie.
//! A session ends after half an hour of inactivity, after twelve hours in total, or as soon as the roster no longer has
//! its owner in the same role or the key that confirmed their passkey.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use lucia_people::api::sign_in::SessionView;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{SESSION_IDLE, SESSION_LIFETIME, SESSIONS_PER_OWNER_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::owner::{OwnerId, OwnerName, Role};
use lucia_proto::pki::key::{Fingerprint, VerificationCode};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Session {
    pub(super) owner: OwnerId,
    pub(super) name: OwnerName,
    pub(super) role: Role,
    /// The passkey that signed in.
    pub(super) passkey: VerificationCode,
    /// The owner key that confirmed it.
    pub(super) confirmed_by: Option<Fingerprint>,
    pub(super) from: IpAddr,
    /// When it began: wall time for display, and time since boot, which clock steps do not affect.
    pub(super) since: UnixTime,
    pub(super) begun: Duration,
    /// When it was last used, by time since boot.
    pub(super) used: Duration,
}

/// All sessions, by the hash of their token.
#[derive(Debug, Default)]
pub(super) struct Sessions(BTreeMap<Digest, Session>);

/// Looks up the current role of a session's owner.
pub(super) type RoleLookup<'a> = &'a dyn Fn(&Session) -> Option<Role>;

impl Session {
    fn is_expired(&self, now: Duration, role_lookup: RoleLookup<'_>) -> bool {
        now >= self.used.saturating_add(SESSION_IDLE)
            || now >= self.begun.saturating_add(SESSION_LIFETIME)
            || role_lookup(self) != Some(self.role)
    }

    /// The latest time at which it ends, for display.
    pub(super) fn expires_at(&self) -> UnixTime {
        self.since.plus(SESSION_LIFETIME)
    }
}

fn token_hash(token: &str) -> Digest {
    Digest::of(token.as_bytes())
}

/// A session's name in calls: its truncated hash, which reveals nothing about the token.
fn session_code(hash: &Digest) -> Option<VerificationCode> {
    hash.to_string().parse::<Fingerprint>().ok().map(|digest| digest.verification_code())
}

impl Sessions {
    /// Starts a session. At the owner's limit, their least recently used one ends.
    pub(super) fn insert_evicting_lru(&mut self, token: &str, session: Session) {
        let own = |(_, other): &(&Digest, &Session)| other.owner == session.owner;
        while self.0.iter().filter(own).count() >= SESSIONS_PER_OWNER_MAX {
            let Some(oldest) = self.0.iter().filter(own).min_by_key(|(_, other)| other.used).map(|(key, _)| *key)
            else {
                break;
            };
            self.0.remove(&oldest);
        }
        self.0.insert(token_hash(token), session);
    }

    /// Finds a token's session, and marks it as used if `mark_used`. An expired one is removed.
    pub(super) fn find_live(
        &mut self,
        token: &str,
        mark_used: bool,
        now: Duration,
        role_lookup: RoleLookup<'_>,
    ) -> Option<&Session> {
        let key = token_hash(token);
        if self.0.get(&key)?.is_expired(now, role_lookup) {
            self.0.remove(&key);
            return None;
        }
        let session = self.0.get_mut(&key)?;
        if mark_used {
            session.used = now;
        }
        Some(session)
    }

    /// Whether a token's session is live, without marking it as used: background activity keeps no one signed in.
    pub(super) fn is_live(&self, token: &str, now: Duration, role_lookup: RoleLookup<'_>) -> bool {
        self.0.get(&token_hash(token)).is_some_and(|session| !session.is_expired(now, role_lookup))
    }

    pub(super) fn remove_expired(&mut self, now: Duration, role_lookup: RoleLookup<'_>) {
        self.0.retain(|_, session| !session.is_expired(now, role_lookup));
    }

    /// Ends the sessions that `should_end` selects, and returns how many.
    pub(super) fn end_matching(&mut self, should_end: impl Fn(&VerificationCode, &Session) -> bool) -> usize {
        let before = self.0.len();
        self.0.retain(|key, session| !session_code(key).is_some_and(|code| should_end(&code, session)));
        before - self.0.len()
    }

    /// Lists the sessions of `owner`, or all. `current_token` is the caller's token.
    pub(super) fn list_views(&self, owner: Option<&OwnerId>, current_token: Option<&str>) -> Vec<SessionView> {
        let current = current_token.map(token_hash);
        let own = self.0.iter().filter(|(_, session)| owner.is_none_or(|owner| session.owner == *owner));
        let mut views: Vec<SessionView> = own
            .filter_map(|(key, session)| {
                Some(SessionView {
                    code: session_code(key)?,
                    owner: session.name.clone(),
                    role: session.role,
                    passkey: session.passkey.clone(),
                    address: session.from,
                    since: session.since,
                    used_at: session.since.plus(session.used.saturating_sub(session.begun)),
                    expires_at: session.expires_at(),
                    current: current == Some(*key),
                })
            })
            .collect();
        views.sort_by_key(|view| view.since);
        views
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::test_support::TestOwner;

    const MINUTE: Duration = Duration::from_secs(60);

    fn session(name: &'static str, number: u8, begun: Duration) -> Session {
        let owner = TestOwner::new(name, number);
        Session {
            owner: owner.id,
            name: name.parse().unwrap(),
            role: Role::Owner,
            passkey: "1a2b-3c4d-5e6f".parse().unwrap(),
            confirmed_by: None,
            from: [192, 0, 2, 1].into(),
            since: UnixTime::from_secs(1_795_982_400),
            begun,
            used: begun,
        }
    }

    fn owner(_: &Session) -> Option<Role> {
        Some(Role::Owner)
    }

    #[test]
    fn session_ends_on_idle_timeout_lifetime_or_role_change() {
        let mut sessions = Sessions::default();
        sessions.insert_evicting_lru("one", session("alice", 41, MINUTE));
        assert!(sessions.find_live("two", true, MINUTE, &owner).is_none());
        assert!(sessions.find_live("one", true, MINUTE * 30, &owner).is_some());
        // Checking a session without using it does not extend it.
        assert!(sessions.is_live("one", MINUTE * 59, &owner));
        assert!(sessions.find_live("one", false, MINUTE * 59, &owner).is_some());
        assert!(sessions.find_live("one", true, MINUTE * 60, &owner).is_none());
        assert!(sessions.find_live("one", true, MINUTE * 31, &owner).is_none(), "it is gone for good");
        // Even in constant use it ends after twelve hours.
        sessions.insert_evicting_lru("one", session("alice", 41, MINUTE));
        let uses =
            (1..).take_while(|n| sessions.find_live("one", true, MINUTE * (1 + n * 29), &owner).is_some()).count();
        assert_eq!(uses, 12 * 60 / 29);
        for role_of in [None, Some(Role::Viewer)] {
            sessions.insert_evicting_lru("one", session("alice", 41, MINUTE));
            assert!(!sessions.is_live("one", MINUTE, &|_| role_of));
            sessions.remove_expired(MINUTE, &|_| role_of);
            assert!(sessions.find_live("one", true, MINUTE, &owner).is_none(), "{role_of:?}");
        }
    }

    #[test]
    fn ninth_session_evicts_the_least_recently_used() {
        let mut sessions = Sessions::default();
        sessions.insert_evicting_lru("bobs", session("bob", 43, MINUTE));
        for n in 0..8 {
            sessions.insert_evicting_lru(&format!("s{n}"), session("alice", 41, MINUTE));
        }
        assert!(sessions.find_live("s0", true, MINUTE * 2, &owner).is_some());
        sessions.insert_evicting_lru("ninth", session("alice", 41, MINUTE * 3));
        assert_eq!(sessions.list_views(Some(&session("alice", 41, MINUTE).owner), None).len(), 8);
        assert!(sessions.is_live("s0", MINUTE * 3, &owner) && sessions.is_live("bobs", MINUTE * 3, &owner));
        let views = sessions.list_views(None, Some("ninth"));
        assert_eq!((views.len(), views.iter().filter(|view| view.current).count()), (9, 1));
        let code = views.iter().find(|view| view.current).unwrap().code.clone();
        assert_eq!(sessions.end_matching(|own, _| *own == code), 1);
        assert!(!sessions.is_live("ninth", MINUTE * 3, &owner));
        assert_eq!(sessions.end_matching(|_, session| session.name.as_str() == "alice"), 7);
    }
}

//! Sessions of the page. They are in memory only, so a restart ends them all.
//!
//! The browser holds 32 random bytes and we store their hash, so reading this memory or a log does not yield a cookie.
//! A session ends after half an hour of inactivity, after twelve hours in total, or as soon as the roster no longer has
//! its owner in the same role or the key that confirmed their passkey or made their link.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use lucia_people::api::sign_in::SessionView;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{SESSION_IDLE, SESSION_LIFETIME, SESSIONS_PER_OWNER_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::owner::{OwnerId, OwnerName, Role};
use lucia_proto::pki::key::VerificationCode;

use super::credential::{Credential, CredentialCheck};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Session {
    /// Its key is the one that confirmed the passkey, or made the link.
    pub(super) credential: Credential<Role>,
    pub(super) name: OwnerName,
    /// The passkey that signed in, unless a link did.
    pub(super) passkey: Option<VerificationCode>,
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

impl Session {
    fn is_expired(&self, check: &CredentialCheck) -> bool {
        check.since_boot >= self.used.saturating_add(SESSION_IDLE) || !check.accepts(&self.credential)
    }

    /// The latest time at which it ends, for display.
    pub(super) fn expires_at(&self) -> UnixTime {
        self.since.plus(SESSION_LIFETIME)
    }
}

fn token_hash(token: &str) -> Digest {
    Digest::of(token.as_bytes())
}

impl Sessions {
    /// Starts a session. At the owner's limit, their least recently used one ends.
    pub(super) fn insert_evicting_lru(&mut self, token: &str, session: Session) {
        let own = |(_, other): &(&Digest, &Session)| other.credential.owner == session.credential.owner;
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
    pub(super) fn find_live(&mut self, token: &str, mark_used: bool, check: &CredentialCheck) -> Option<&Session> {
        let key = token_hash(token);
        if self.0.get(&key)?.is_expired(check) {
            self.0.remove(&key);
            return None;
        }
        let session = self.0.get_mut(&key)?;
        if mark_used {
            session.used = check.since_boot;
        }
        Some(session)
    }

    /// Whether a token's session is live, without marking it as used: background activity keeps no one signed in.
    pub(super) fn is_live(&self, token: &str, check: &CredentialCheck) -> bool {
        self.0.get(&token_hash(token)).is_some_and(|session| !session.is_expired(check))
    }

    pub(super) fn remove_expired(&mut self, check: &CredentialCheck) {
        self.0.retain(|_, session| !session.is_expired(check));
    }

    pub(super) fn remove(&mut self, token: &str) {
        self.0.remove(&token_hash(token));
    }

    /// Ends the sessions that `should_end` selects, and returns how many.
    pub(super) fn end_matching(&mut self, should_end: impl Fn(&VerificationCode, &Session) -> bool) -> usize {
        let before = self.0.len();
        self.0.retain(|key, session| !should_end(&VerificationCode::from_digest(key), session));
        before - self.0.len()
    }

    /// Lists the sessions of `owner`, or all. `current_token` is the caller's token.
    pub(super) fn list_views(&self, owner: Option<&OwnerId>, current_token: Option<&str>) -> Vec<SessionView> {
        let current = current_token.map(token_hash);
        let own = self.0.iter().filter(|(_, session)| owner.is_none_or(|owner| session.credential.owner == *owner));
        let mut views: Vec<SessionView> = own
            .map(|(key, session)| SessionView {
                code: VerificationCode::from_digest(key),
                owner: session.name.clone(),
                role: session.credential.scope,
                passkey: session.passkey.clone(),
                address: session.from,
                since: session.since,
                used_at: session.since.plus(session.used.saturating_sub(session.begun)),
                expires_at: session.expires_at(),
                current: current == Some(*key),
            })
            .collect();
        views.sort_by_key(|view| view.since);
        views
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::people::credential::CredentialEnd;
    use lucia_proto::test_support::{OrderWorld, TestOwner};

    const MINUTE: Duration = Duration::from_secs(60);

    const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

    fn session(owner: &TestOwner, begun: Duration) -> Session {
        Session {
            credential: Credential {
                owner: owner.id.clone(),
                keys: vec![owner.key.public().fingerprint()],
                scope: Role::Owner,
                end: CredentialEnd::SinceBoot(begun + SESSION_LIFETIME),
            },
            name: owner.name.parse().unwrap(),
            passkey: None,
            from: [192, 0, 2, 1].into(),
            since: NOW,
            begun,
            used: begun,
        }
    }

    fn at(world: &OrderWorld, minutes: u32) -> CredentialCheck {
        CredentialCheck { roster: Some(world.roster.clone().into()), now: NOW, since_boot: MINUTE * minutes }
    }

    #[test]
    fn session_ends_on_idle_timeout_lifetime_or_role_change() {
        let (mut sessions, world) = (Sessions::default(), OrderWorld::new(NOW));
        sessions.insert_evicting_lru("one", session(&world.alice, MINUTE));
        assert!(sessions.find_live("two", true, &at(&world, 1)).is_none());
        assert!(sessions.find_live("one", true, &at(&world, 30)).is_some());
        // Checking a session without using it does not extend it.
        assert!(sessions.is_live("one", &at(&world, 59)));
        assert!(sessions.find_live("one", false, &at(&world, 59)).is_some());
        assert!(sessions.find_live("one", true, &at(&world, 60)).is_none());
        assert!(sessions.find_live("one", true, &at(&world, 31)).is_none(), "it is gone for good");
        // Even in constant use it ends after twelve hours.
        sessions.insert_evicting_lru("one", session(&world.alice, MINUTE));
        let uses = (1..).take_while(|n| sessions.find_live("one", true, &at(&world, 1 + n * 29)).is_some()).count();
        assert_eq!(uses, 12 * 60 / 29);
        // One is a viewer by now, and the other has left.
        for former_owner in [&world.victor, &TestOwner::new("eve", 99)] {
            sessions.insert_evicting_lru("one", session(former_owner, MINUTE));
            assert!(!sessions.is_live("one", &at(&world, 1)));
            sessions.remove_expired(&at(&world, 1));
            assert!(sessions.0.is_empty());
        }
    }

    #[test]
    fn ninth_session_evicts_the_least_recently_used() {
        let (mut sessions, world) = (Sessions::default(), OrderWorld::new(NOW));
        sessions.insert_evicting_lru("bobs", session(&world.bob, MINUTE));
        for n in 0..8 {
            sessions.insert_evicting_lru(&format!("s{n}"), session(&world.alice, MINUTE));
        }
        assert!(sessions.find_live("s0", true, &at(&world, 2)).is_some());
        sessions.insert_evicting_lru("ninth", session(&world.alice, MINUTE * 3));
        assert_eq!(sessions.list_views(Some(&world.alice.id), None).len(), 8);
        assert!(sessions.is_live("s0", &at(&world, 3)) && sessions.is_live("bobs", &at(&world, 3)));
        let views = sessions.list_views(None, Some("ninth"));
        assert_eq!((views.len(), views.iter().filter(|view| view.current).count()), (9, 1));
        let code = views.iter().find(|view| view.current).unwrap().code.clone();
        assert_eq!(sessions.end_matching(|own, _| *own == code), 1);
        assert!(!sessions.is_live("ninth", &at(&world, 3)));
        assert_eq!(sessions.end_matching(|_, session| session.name.as_str() == "alice"), 7);
    }
}

//! Calls with an automation token: authentication and scope checks.
//!
//! A token has no identity. Calls that change anything or are personal have no scope, and their handlers require a
//! person.

use std::net::IpAddr;

use http::{HeaderMap, header};
use lucia_people::api::calls::MemberAccess;
use lucia_proto::base::code::Code;
use lucia_proto::owners::owner_proof::OWNER_PROOF_HEADER;

use super::caller::Caller;
use super::state::AppState;
use crate::refusal::Refusal;

/// Whether the call uses a token. A proof takes precedence over a token, and a token over a cookie.
pub(super) fn uses_api_token(headers: &HeaderMap) -> bool {
    headers.contains_key(header::AUTHORIZATION) && !headers.contains_key(OWNER_PROOF_HEADER)
}

/// Returns the token if there is exactly one `Authorization` header with the expected scheme.
pub(super) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut lines = headers.get_all(header::AUTHORIZATION).iter();
    let (Some(one), None) = (lines.next(), lines.next()) else { return None };
    let (scheme, token) = one.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

/// Authorises a call with a token.
///
/// # Errors
/// As `People::token`; `role_required` if the call is not open to tokens or to this token's scopes.
pub(super) fn authorize(
    state: &AppState,
    required: MemberAccess,
    headers: &HeaderMap,
    from: IpAddr,
) -> Result<Caller, Refusal> {
    let grant = state.shared.parts.people.authenticate_token(bearer_token(headers), from)?;
    let refused = |message: &str| {
        Refusal::new(Code::RoleRequired, message).log_detail(format!("token {} was denied: {message}", grant.name))
    };
    let scope = required.scope.ok_or_else(|| refused("API tokens cannot make this call; it requires an owner"))?;
    if grant.scopes.contains(scope) {
        Ok(Caller::Token)
    } else {
        Err(refused(&format!("this token lacks the scope {scope}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_people::api::calls::PeopleCall;
    use lucia_people::api::token::TokenScope;

    #[test]
    fn tokens_reach_only_impersonal_read_only_calls() {
        let scope_of = |row: &PeopleCall| row.member_access().and_then(|person| person.scope);
        for row in PeopleCall::ALL.iter().filter(|row| scope_of(row).is_some()) {
            assert_eq!(row.method(), "GET", "{row:?}");
            let own = ["sessions", "passkeys", "/tokens", "stream"];
            assert!(own.iter().all(|word| !row.path().contains(word)), "{row:?}");
        }
        // Every scope covers some call, except the one that only stored tokens have.
        for scope in TokenScope::ALL {
            let opens = PeopleCall::ALL.iter().any(|row| scope_of(row) == Some(*scope));
            assert_eq!(opens, *scope != TokenScope::SshKeys, "{scope}");
        }
    }

    #[test]
    fn token_needs_exactly_one_bearer_header() {
        let of = |lines: &[&str]| {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(header::AUTHORIZATION, line.parse().unwrap());
            }
            bearer_token(&headers).map(str::to_owned)
        };
        assert_eq!(of(&["Bearer t1.x"]).as_deref(), Some("t1.x"));
        assert_eq!(of(&["bearer t1.x"]).as_deref(), Some("t1.x"));
        for lines in [vec![], vec!["Basic t1.x"], vec!["t1.x"], vec!["Bearer"], vec!["Bearer a", "Bearer b"]] {
            assert_eq!(of(&lines), None, "{lines:?}");
        }
        let mut both = HeaderMap::new();
        both.insert(header::AUTHORIZATION, "Bearer t1.x".parse().unwrap());
        assert!(uses_api_token(&both));
        both.insert(OWNER_PROOF_HEADER, "x".parse().unwrap());
        assert!(!uses_api_token(&both), "a proof goes before it");
    }
}

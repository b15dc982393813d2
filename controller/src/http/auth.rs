//! Authenticates `/api/host` calls over the network, by proof of an owner key or by a session of the page.

use std::net::IpAddr;

use http::request::Parts;
use http::{HeaderMap, Method, header};
use lucia_people::api::audit::AuditVia;
use lucia_people::api::calls::{MemberAccess, PeopleCall, ReadOnlyRule, RequiredCredential, on};
use lucia_people::api::read_only::ReadScope;
use lucia_people::api::sign_in::SESSION_COOKIE;
use lucia_proto::base::code::Code;
use lucia_proto::owners::owner::{OwnerName, Role};
use lucia_proto::owners::owner_proof::{Method as ProofMethod, OWNER_PROOF_HEADER};
use lucia_proto::pki::key::Fingerprint;

use super::checks;
use super::route::{Route, RouteTarget};
use super::state::AppState;
use crate::parts::{OwnerCall, Requester};
use crate::refusal::Refusal;

/// Authenticates and authorises a member of the roster. A proof takes precedence over a cookie. A returned scope means
/// a read-only session.
///
/// # Errors
/// As [`authenticate_by_proof`]; `actor_required` for an invalid session, a cross-site change, or the confirmation of a passkey;
/// `too_many_requests` for changes; `role_required`; `owners_sign` for other calls that need the owner key.
pub(super) fn authenticate_member(
    state: &AppState,
    route: &RouteTarget,
    required: MemberAccess,
    head: &Parts,
    body: &[u8],
    from: IpAddr,
) -> Result<(Requester, Option<ReadScope>), Refusal> {
    let MemberAccess { role, credential: takes, .. } = required;
    let Some(token) = session_token(&head.headers).filter(|_| !head.headers.contains_key(OWNER_PROOF_HEADER)) else {
        return authenticate_by_proof(state, route, required, head, body, from);
    };
    if matches!(takes, RequiredCredential::Proof) {
        return Err(Refusal::actor_required("a session tried a call that requires an owner key"));
    }
    // A server's page asks for its services by itself, which must not keep a session alive either.
    let is_read = head.method == Method::GET || matches!(route.row, Route::People(PeopleCall::Ask));
    let uses = !is_read || !head.headers.contains_key(super::pages::BACKGROUND);
    let session = state.shared.parts.people.authenticate_session(token, uses)?;
    if head.method != Method::GET {
        state.shared.origins.check_origin(&head.headers)?;
        state.shared.parts.people.charge_change_rate_limit(&session.id, from)?;
    }
    if session.role < role {
        return Err(role_refusal(&session.name, session.role));
    }
    if let RequiredCredential::Key(command) = takes {
        let message = format!("Signing in is not enough: this requires an owner key. Run: {command}");
        return Err(Refusal::new(Code::OwnersSign, message));
    }
    if approval_replaces_node(route.row, body) {
        let message = "Signing in is not enough: this removes a node, so it requires an owner key. Run: luciactl \
             machines approve CODE --fingerprint HEX --hostname NAME --disk ID --replaces NODE";
        return Err(Refusal::new(Code::OwnersSign, message));
    }
    Ok((Requester::Owner { id: session.id, name: session.name, from, via: AuditVia::Session }, None))
}

/// Verifies the proof of this exact call, and authorises the caller.
///
/// # Errors
/// As `checks::parse_owner_proof_header` and `People::authenticate_owner`; `role_required`.
fn authenticate_by_proof(
    state: &AppState,
    route: &RouteTarget,
    required: MemberAccess,
    head: &Parts,
    body: &[u8],
    from: IpAddr,
) -> Result<(Requester, Option<ReadScope>), Refusal> {
    let proof = checks::parse_owner_proof_header(&head.headers)?;
    let unknown = || Refusal::not_found();
    let method = ProofMethod::from_name(head.method.as_str()).ok_or_else(unknown)?;
    let target = head.uri.path_and_query().ok_or_else(unknown)?.as_str();
    let (verified, scope) =
        state.shared.parts.people.authenticate_owner(&OwnerCall { proof: &proof, method, target, body }, from)?;
    let owner = verified.owner();
    verified.require_role(required.role).map_err(|_| role_refusal(&owner.name, owner.role))?;
    let via = match scope {
        None => AuditVia::Key,
        Some(scope) if read_only_session_allows(route, body, scope, &proof.key) => AuditVia::Session,
        Some(_) => {
            let message = "This read-only session may not make this call. Sign it with the owner key.";
            return Err(
                Refusal::new(Code::RoleRequired, message).log_detail(format!("a read-only session of {}", owner.name))
            );
        }
    };
    Ok((Requester::Owner { id: owner.id.clone(), name: owner.name.clone(), from, via }, scope))
}

fn role_refusal(name: &OwnerName, role: Role) -> Refusal {
    let message = match role {
        Role::Viewer => "only owners can do this; viewers have read-only access",
        Role::Permitted | Role::Owner => "only owners can do this; no rule can allow it",
    };
    Refusal::new(Code::RoleRequired, message).log_detail(format!("the role of {name} is {}", role.as_str()))
}

fn read_only_session_allows(route: &RouteTarget, body: &[u8], scope: ReadScope, key: &Fingerprint) -> bool {
    let Route::People(call) = route.row else { return false };
    call.member_access().is_some_and(|person| match person.read_only {
        ReadOnlyRule::Never => false,
        ReadOnlyRule::OwnCode => route.code == Some(key.verification_code()),
        ReadOnlyRule::With(_) | ReadOnlyRule::ByQuery => {
            call.required_read_scope(body).is_some_and(|needed| needed <= scope)
        }
    })
}

/// Whether the call has credentials: a live session, or a proof, which is verified once the body has arrived.
pub(super) fn has_credentials(state: &AppState, headers: &HeaderMap) -> bool {
    headers.contains_key(OWNER_PROOF_HEADER)
        || session_token(headers).is_some_and(|token| state.shared.parts.people.is_session_live(token))
}

/// Whether an approval replaces a node, and so removes it. The handler rejects a malformed body.
fn approval_replaces_node(route: Route, body: &[u8]) -> bool {
    let form = || checks::parse_json::<on::Approve>(body);
    route == Route::People(PeopleCall::Approve) && form().is_ok_and(|form| form.replaces.is_some())
}

/// Returns the session token, if there is exactly one well-formed session cookie.
pub(super) fn session_token(headers: &HeaderMap) -> Option<&str> {
    let mut found = None;
    for line in headers.get_all(header::COOKIE) {
        for pair in line.to_str().ok()?.split("; ") {
            let Some(value) = pair.strip_prefix(SESSION_COOKIE).and_then(|rest| rest.strip_prefix('=')) else {
                continue;
            };
            let formed =
                value.len() == 43 && value.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
            if !formed || found.is_some() {
                return None;
            }
            found = Some(value);
        }
    }
    found
}

/// Builds the session cookie. Without a token, it clears the cookie.
pub(super) fn session_set_cookie_value(token: Option<&str>) -> String {
    let fate = if token.is_some() { "" } else { "; Max-Age=0" };
    format!("{SESSION_COOKIE}={}; Path=/; Secure; HttpOnly; SameSite=Strict{fate}", token.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: header::HeaderName, lines: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(&name, line.parse().unwrap());
        }
        headers
    }

    #[test]
    fn session_cookie_is_checked_strictly() {
        let token_of = |lines: &[&str]| session_token(&headers(header::COOKIE, lines)).map(str::to_owned);
        let good = "A".repeat(43);
        let line = format!("{SESSION_COOKIE}={good}");
        assert_eq!(token_of(&[&line]), Some(good.clone()));
        assert_eq!(token_of(&[&format!("a=b; {line}; c=d")]), Some(good));
        for lines in [
            vec![],
            vec!["lucia-session=x"],
            vec![line.as_str(), line.as_str()],
            vec!["__Host-lucia-session="],
            vec!["__Host-lucia-session=AAAA"],
        ] {
            assert_eq!(token_of(&lines), None, "{lines:?}");
        }
        assert_eq!(token_of(&[&format!("{line}; {line}")]), None);
        assert_eq!(token_of(&[&format!("{line}!")]), None);
        let begun = session_set_cookie_value(Some("x"));
        assert_eq!(begun, "__Host-lucia-session=x; Path=/; Secure; HttpOnly; SameSite=Strict");
        assert!(session_set_cookie_value(None).ends_with("; Max-Age=0"));
    }
}

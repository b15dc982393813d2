//! Authenticates `/api/host` calls over the network, by proof of an owner key or by a session of the page.

use std::net::IpAddr;

use http::request::Parts;
use http::{HeaderMap, Method, header};
use lucia_people::audit::AuditVia;
use lucia_people::calls::{PeopleCall, Person, ReadOnlyRule, Takes, on};
use lucia_people::read_only::ReadScope;
use lucia_people::sign_in::SESSION_COOKIE;
use lucia_proto::base::code::Code;
use lucia_proto::orders::owner::PageOrigin;
use lucia_proto::orders::owner_proof::{Method as ProofMethod, OWNER_PROOF_HEADER};
use lucia_proto::pki::key::Fingerprint;

use super::edge;
use super::route::{Route, RouteTarget};
use super::site::Edge;
use crate::parts::{By, OwnerCall};
use crate::refusal::Refusal;

/// Authenticates and authorises a member of the roster. A proof takes precedence over a cookie. A returned scope means
/// a read-only session.
///
/// # Errors
/// As [`prove`]; `actor_required` for an invalid session, a cross-site change, or the confirmation of a passkey;
/// `too_many_requests` for changes; `role_required`; `owners_sign` for other calls that need the owner key.
pub(super) fn of(
    edge: &Edge,
    route: &RouteTarget,
    asks: Person,
    parts: &Parts,
    body: &[u8],
    from: IpAddr,
) -> Result<(By, Option<ReadScope>), Refusal> {
    let Person { role, takes, .. } = asks;
    let Some(token) = token(&parts.headers).filter(|_| !parts.headers.contains_key(OWNER_PROOF_HEADER)) else {
        return prove(edge, route, asks, parts, body, from);
    };
    if matches!(takes, Takes::Proof) {
        return Err(Refusal::actor("a session tried a call that requires an owner key"));
    }
    let uses = parts.method != Method::GET || !parts.headers.contains_key(super::pages::BACKGROUND);
    let session = edge.shared.parts.people.session(token, uses)?;
    if parts.method != Method::GET {
        is_from(edge.shared.origin.as_ref(), &parts.headers)?;
        edge.shared.parts.people.count_change(&session.id, from)?;
    }
    if session.role < role {
        let message = "only owners can do this; viewers have read-only access";
        return Err(Refusal::new(Code::RoleRequired, message).log(format!("{} is a viewer", session.name)));
    }
    if let Takes::Key(command) = takes {
        let message = format!("Signing in is not enough: this requires an owner key. Run: {command}");
        return Err(Refusal::new(Code::OwnersSign, message));
    }
    if takes_a_place(route.row, body) {
        let message = "Signing in is not enough: this removes a node, so it requires an owner key. Run: luciactl \
             machines approve CODE --fingerprint HEX --hostname NAME --disk ID --replaces NODE";
        return Err(Refusal::new(Code::OwnersSign, message));
    }
    Ok((By::Owner { id: session.id, name: session.name, from, via: AuditVia::Session }, None))
}

/// Verifies the proof of this exact call, and authorises the caller.
///
/// # Errors
/// As `edge::owner_proof` and `People::caller`; `role_required`.
fn prove(
    edge: &Edge,
    route: &RouteTarget,
    asks: Person,
    parts: &Parts,
    body: &[u8],
    from: IpAddr,
) -> Result<(By, Option<ReadScope>), Refusal> {
    let proof = edge::owner_proof(&parts.headers)?;
    let unknown = || Refusal::not_found();
    let method = ProofMethod::of_word(parts.method.as_str()).ok_or_else(unknown)?;
    let target = parts.uri.path_and_query().ok_or_else(unknown)?.as_str();
    let (verified, scope) =
        edge.shared.parts.people.caller(&OwnerCall { proof: &proof, method, target, body }, from)?;
    let owner = verified.owner();
    verified.may(asks.role).map_err(|code| {
        Refusal::new(code, "only owners can do this; viewers have read-only access")
            .log(format!("{} is a viewer", owner.name))
    })?;
    let via = match scope {
        None => AuditVia::Key,
        Some(scope) if may_read(route, body, scope, &proof.key) => AuditVia::Session,
        Some(_) => {
            let message = "This read-only session may not make this call. Sign it with the owner key.";
            return Err(Refusal::new(Code::RoleRequired, message).log(format!("a read-only session of {}", owner.name)));
        }
    };
    Ok((By::Owner { id: owner.id.clone(), name: owner.name.clone(), from, via }, scope))
}

/// Whether the read-only session with this scope and key may make a call.
fn may_read(route: &RouteTarget, body: &[u8], scope: ReadScope, key: &Fingerprint) -> bool {
    let Route::People(call) = route.row else { return false };
    call.person().is_some_and(|person| match person.read_only {
        ReadOnlyRule::Never => false,
        ReadOnlyRule::OwnCode => route.code == Some(key.verification_code()),
        ReadOnlyRule::With(_) | ReadOnlyRule::ByAsk => call.read_scope(body).is_some_and(|needed| needed <= scope),
    })
}

/// Whether the call has credentials: a live session, or a proof, which is verified once the body has arrived.
pub(super) fn is_named(edge: &Edge, headers: &HeaderMap) -> bool {
    headers.contains_key(OWNER_PROOF_HEADER)
        || token(headers).is_some_and(|token| edge.shared.parts.people.session_goes_on(token))
}

/// Whether an approval replaces a node, and so removes it. The handler rejects a malformed body.
fn takes_a_place(row: Route, body: &[u8]) -> bool {
    let form = || edge::read::<on::Approve>(body);
    row == Route::People(PeopleCall::Approve) && form().is_ok_and(|form| form.replaces.is_some())
}

/// Checks that the browser reports the page itself as the origin of this call.
///
/// # Errors
/// `actor_required` if it reports another origin, or none.
pub(super) fn is_from(page: Option<&PageOrigin>, headers: &HeaderMap) -> Result<(), Refusal> {
    let mut origins = headers.get_all(header::ORIGIN).iter();
    match (origins.next(), origins.next(), page) {
        (Some(one), None, Some(page)) if one.as_bytes() == page.as_str().as_bytes() => Ok(()),
        _ => Err(Refusal::actor("the call comes from another origin")),
    }
}

/// Returns the session token, if there is exactly one well-formed session cookie.
pub(super) fn token(headers: &HeaderMap) -> Option<&str> {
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
pub(super) fn cookie(token: Option<&str>) -> String {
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

    // spec: PG-7
    #[test]
    fn a_cookie_is_read_in_its_one_form_and_a_change_comes_from_the_page() {
        let token_of = |lines: &[&str]| token(&headers(header::COOKIE, lines)).map(str::to_owned);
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
        let page: PageOrigin = "https://controller.test:8443".parse().unwrap();
        for (lines, ok) in [
            (vec!["https://controller.test:8443"], true),
            (vec!["https://controller.test"], false),
            (vec!["https://evil.test"], false),
            (vec!["null"], false),
            (vec![], false),
            (vec!["https://controller.test:8443", "https://controller.test:8443"], false),
        ] {
            assert_eq!(is_from(Some(&page), &headers(header::ORIGIN, &lines)).is_ok(), ok, "{lines:?}");
            assert!(is_from(None, &headers(header::ORIGIN, &lines)).is_err());
        }
        let begun = cookie(Some("x"));
        assert_eq!(begun, "__Host-lucia-session=x; Path=/; Secure; HttpOnly; SameSite=Strict");
        assert!(cookie(None).ends_with("; Max-Age=0"));
    }
}

//! Maps the raw bytes of method and path to a row of the call tables.
//!
//! Each path has one spelling. Nothing is decoded, normalised or case-folded: any other spelling looks exactly like an
//! unknown path.

use std::fmt;

use lucia_people::api::calls::{Access, MemberAccess, PeopleCall};
use lucia_people::api::host_api::HOST_ANSWER_MAX;
use lucia_people::api::scripts::ScriptName;
use lucia_proto::base::challenge::Scope;
use lucia_proto::base::ids::NodeId;
use lucia_proto::calls::{Caller, Delivery, Endpoint, QueryParam};
use lucia_proto::pki::key::VerificationCode;

use super::pages::Page;

/// The listener on which a call arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListenerKind {
    /// TLS: machines, nodes and owners.
    Network,
    /// The Unix socket: the operator.
    Operator,
}

/// A row of one of the two tables, or a document of the page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// A call of machines and nodes.
    Node(Endpoint),
    /// A call of people.
    People(PeopleCall),
    /// A document or file of the page.
    Page(Page),
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(call) => call.fmt(f),
            Self::People(call) => call.fmt(f),
            Self::Page(page) => page.fmt(f),
        }
    }
}

impl Route {
    /// Every row of both tables, and every document.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let calls =
            Endpoint::ALL.iter().copied().map(Self::Node).chain(PeopleCall::ALL.iter().copied().map(Self::People));
        calls.chain(Page::all().map(Self::Page))
    }

    pub(super) const fn method(self) -> &'static str {
        match self {
            Self::Node(call) => call.method(),
            Self::People(call) => call.method(),
            Self::Page(_) => "GET",
        }
    }

    pub(super) const fn path(self) -> &'static str {
        match self {
            Self::Node(call) => call.path(),
            Self::People(call) => call.path(),
            Self::Page(page) => page.path(),
        }
    }

    pub(super) const fn max_body_bytes(self) -> usize {
        match self {
            Self::Node(call) => call.body_max(),
            Self::People(call) => call.body_max(),
            Self::Page(_) => 0,
        }
    }

    /// Whether its body is plain bytes instead of JSON.
    pub(super) const fn takes_bytes(self) -> bool {
        matches!(self, Self::Node(Endpoint::Upload) | Self::People(PeopleCall::UploadCopy))
    }

    pub(super) const fn accepted_query_params(self) -> &'static [QueryParam] {
        match self {
            Self::Node(call) => call.row().query,
            Self::People(call) => call.row().query,
            Self::Page(_) => &[],
        }
    }

    pub(super) const fn accepts_query(self) -> bool {
        match self {
            Self::Page(page) => {
                matches!(
                    page,
                    Page::Audit
                        | Page::AuditExport
                        | Page::Orders
                        | Page::OrdersExport
                        | Page::Order
                        | Page::PackageHistory
                        | Page::Packages
                        | Page::Passkeys
                        | Page::Server
                        | Page::Servers
                        | Page::Updates
                )
            }
            Self::Node(_) | Self::People(_) => !self.accepted_query_params().is_empty(),
        }
    }

    pub(super) const fn delivery(self) -> Delivery {
        match self {
            Self::Node(call) => call.row().delivery,
            Self::People(call) => call.row().delivery,
            Self::Page(_) => Delivery::Immediate,
        }
    }

    /// The maximum size of a buffered answer in bytes. Clients read no further.
    pub(super) const fn max_answer_bytes(self) -> usize {
        match self {
            Self::Node(call) => call.answer_max(),
            Self::People(_) | Self::Page(_) => HOST_ANSWER_MAX,
        }
    }

    /// Returns what the call requires of a member of the roster over the network, or `None` if it is for other callers.
    pub(super) const fn required_member_access(self) -> Option<MemberAccess> {
        match self {
            Self::People(call) => call.member_access(),
            Self::Node(_) | Self::Page(_) => None,
        }
    }

    pub(super) const fn is_for_connector(self) -> bool {
        matches!(self, Self::People(call) if matches!(call.caller(), Access::Connector))
    }

    /// Whether the call signs a challenge, so that its answer carries the next one.
    pub(super) const fn requires_signed_challenge(self) -> bool {
        match self {
            Self::Node(call) => match call.caller() {
                Caller::WithJoinToken | Caller::Provisioning | Caller::Machine | Caller::Node => true,
                Caller::WindowOpen => matches!(call, Endpoint::Discover),
                Caller::Barred => matches!(call, Endpoint::Removal),
                Caller::Anyone | Caller::Registering => false,
            },
            Self::People(_) | Self::Page(_) => self.required_member_access().is_some(),
        }
    }

    /// Whether an accepted call earns its address a reserved connection during a flood. Discovery does not, since
    /// anyone can be discovered while the window is open, and neither does applying to become an owner. Documents need
    /// not: a client with a session also makes calls that do.
    pub(super) const fn marks_source_as_known(self) -> bool {
        match self {
            Self::Node(call) => match call.caller() {
                Caller::Node => true,
                Caller::Machine => matches!(call, Endpoint::Enroll),
                Caller::Anyone
                | Caller::WindowOpen
                | Caller::WithJoinToken
                | Caller::Provisioning
                | Caller::Barred
                | Caller::Registering => false,
            },
            Self::People(_) | Self::Page(_) => self.required_member_access().is_some() || self.is_for_connector(),
        }
    }
}

/// A matched route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RouteTarget {
    pub(super) row: Route,
    /// The id in the path, where the row has one.
    pub(super) id: Option<NodeId>,
    /// The draft's code in the path, where the row has one.
    pub(super) code: Option<VerificationCode>,
    /// The script's name in the path, where the row has one.
    pub(super) name: Option<ScriptName>,
    /// The query, where the row takes one.
    pub(super) query: Option<String>,
}

impl RouteTarget {
    pub(super) fn challenge_scope(&self) -> Scope {
        match self.row {
            Route::People(_) | Route::Page(_) => Scope::Owner,
            Route::Node(_) => self.id.clone().map_or(Scope::Boot, Scope::Node),
        }
    }
}

/// Why no route matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NoRoute {
    /// The path does not exist on this listener.
    Path,
    /// The path exists, with these methods.
    Method(Vec<&'static str>),
}

impl ListenerKind {
    const fn serves_route(self, route: Route) -> bool {
        let (network, operator) = match route {
            Route::Node(_) | Route::Page(_) => (true, false),
            Route::People(call) => match call.caller() {
                Access::RateLimited | Access::Connector => (true, false),
                Access::Public | Access::Member(_) => (true, true),
            },
        };
        match self {
            Self::Network => network,
            Self::Operator => operator,
        }
    }
}

/// Finds the route. `path` is the raw request path without the query.
pub(super) fn find_route(listener: ListenerKind, method: &str, path: &str) -> Result<RouteTarget, NoRoute> {
    let mut methods = Vec::new();
    for row in Route::all().filter(|row| listener.serves_route(*row)) {
        let Some(target) = match_path(row, path) else { continue };
        if row.method() == method {
            return Ok(target);
        }
        methods.push(row.method());
    }
    Err(if methods.is_empty() { NoRoute::Path } else { NoRoute::Method(methods) })
}

fn match_path(route: Route, path: &str) -> Option<RouteTarget> {
    let mut target = RouteTarget { row: route, id: None, code: None, name: None, query: None };
    let (mut pattern, mut path) = (route.path(), path);
    while let Some((before, rest)) = pattern.split_once('{') {
        let (place, after) = rest.split_once('}')?;
        let rest = path.strip_prefix(before)?;
        let (text, rest) = rest.split_at_checked(rest.find('/').unwrap_or(rest.len()))?;
        match place {
            "id" => target.id = Some(text.parse().ok()?),
            "name" => target.name = Some(text.parse().ok()?),
            // People may type a code in other ways, but a path has only one spelling.
            "code" => target.code = Some(text.parse::<VerificationCode>().ok().filter(|code| code.as_str() == text)?),
            _ => return None,
        }
        (pattern, path) = (after, rest);
    }
    (pattern == path).then_some(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn each_route_is_found_only_on_its_listeners() {
        let (id, code): (NodeId, VerificationCode) = (ID.parse().unwrap(), "1a2b-3c4d-5e6f".parse().unwrap());
        for row in Route::all() {
            let sides = match row {
                Route::People(call) => [true, !matches!(call.caller(), Access::RateLimited | Access::Connector)],
                Route::Node(_) | Route::Page(_) => [true, false],
            };
            let path = row.path().replace("{id}", ID).replace("{code}", code.as_str()).replace("{name}", "a.sh");
            let has = |part: &str| row.path().contains(part);
            let want = RouteTarget {
                row,
                id: has("{id}").then(|| id.clone()),
                code: has("{code}").then(|| code.clone()),
                name: has("{name}").then(|| "a.sh".parse().unwrap()),
                query: None,
            };
            for (side, served) in [ListenerKind::Network, ListenerKind::Operator].into_iter().zip(sides) {
                let found = find_route(side, row.method(), &path);
                if served {
                    assert_eq!(found, Ok(want.clone()));
                    assert!(matches!(find_route(side, "PATCH", &path), Err(NoRoute::Method(_))), "{row:?}");
                } else {
                    let shared = Route::all().any(|other| other.path() == row.path() && side.serves_route(other));
                    assert_eq!(found == Err(NoRoute::Path), !shared, "{row:?}");
                    assert!(found.is_err(), "{row:?}");
                }
            }
            // Over the network, only the introductory calls of /api/host are public.
            let met = matches!(row, Route::People(call) if call.caller() == Access::RateLimited);
            assert_eq!(
                row.required_member_access().is_none() && !row.is_for_connector(),
                met || !row.path().starts_with("/api/host/"),
                "{row:?}"
            );
        }
        for path in ["/api/host/orders/1A2B-3C4D-5E6F", "/api/host/orders/1a2b3c4d5e6f", "/api/host/orders/"] {
            assert_eq!(find_route(ListenerKind::Network, "GET", path), Err(NoRoute::Path), "{path}");
        }
    }

    #[test]
    fn alternative_path_spellings_are_not_found() {
        for path in [
            "/api/nodes/0123456789ABCDEF0123456789abcdef/challenge".to_owned(),
            format!("/api/nodes/{ID}%00/challenge"),
            format!("/api/nodes/{ID}\0/challenge"),
            format!("/api/nodes/{ID}/challenge/"),
            format!("/api/nodes//{ID}/challenge"),
            format!("//api/nodes/{ID}/challenge"),
            format!("/api/nodes/%2e%2e/{ID}/challenge"),
            format!("/api/nodes/../nodes/{ID}/challenge"),
            format!("/api/nodes/{ID};a=b/challenge"),
            format!("/api/%6eodes/{ID}/challenge"),
            format!("/API/nodes/{ID}/challenge"),
            format!("/api/nodes/{ID}0/challenge"),
            "/api/nodes//challenge".to_owned(),
            "/api/nodes/challenge".to_owned(),
            "/api/nodes/{id}/challenge".to_owned(),
            "/api/host/scripts/..".to_owned(),
            "/api/host/scripts/a/b".to_owned(),
            "/x".to_owned(),
            String::new(),
            "*".to_owned(),
        ] {
            assert_eq!(find_route(ListenerKind::Network, "GET", &path), Err(NoRoute::Path), "{path:?}");
        }
        assert!(find_route(ListenerKind::Network, "GET", &format!("/api/nodes/{ID}/challenge")).is_ok());
        assert!(matches!(
            find_route(ListenerKind::Network, "get", &format!("/api/nodes/{ID}/challenge")),
            Err(NoRoute::Method(_))
        ));
    }
}

//! AdGuard Home's `/control/rewrite` calls.

use http::header::AUTHORIZATION;
use http::{Method, Response};
use hyper::body::Bytes;
use lucia_people::api::records::RecordKind;
use serde::Deserialize;
use serde_json::{Value, json};

use super::dns::{Rewrite, Zone};
use super::fleet::ListedNode;
use super::{Change, Claim, Plan, RecordServer};
use crate::config::DnsSettings;
use crate::peer::{HttpPeer, PeerError, basic_authorization, parse_json, require_success, with_json};
use crate::state::StateFile;

const RESPONSE_MAX: usize = 4 << 20;

pub(crate) struct AdGuard {
    http: HttpPeer,
    authorization: Option<String>,
    zone: Zone,
}

pub(crate) struct Rewrites {
    entries: Vec<Rewrite>,
    are_enabled: bool,
}

#[derive(Deserialize)]
struct RewriteSettings {
    enabled: bool,
}

impl AdGuard {
    pub(crate) fn new(DnsSettings { peer, login, domain, networks }: DnsSettings) -> Self {
        let authorization = login.map(|login| basic_authorization(&login.user, &login.password));
        Self { http: HttpPeer::new(peer), authorization, zone: Zone { domain, networks } }
    }

    async fn call(&mut self, method: Method, action: &str, body: Option<Value>) -> Result<Response<Bytes>, PeerError> {
        let request = self.http.request(method, &format!("/control/rewrite/{action}"));
        let request = self.authorization.iter().fold(request, |request, value| request.header(AUTHORIZATION, value));
        match body {
            Some(body) => self.http.send(with_json(request), body.to_string().into_bytes(), RESPONSE_MAX).await,
            None => self.http.send(request, Vec::new(), RESPONSE_MAX).await,
        }
    }
}

impl RecordServer for AdGuard {
    const KIND: RecordKind = RecordKind::Dns;
    const PRODUCT: &'static str = "AdGuard Home";
    const FILE: StateFile = StateFile { name: "dns.json", without: "then run sudo lucia-connector adopt" };

    type Listing = Rewrites;

    async fn list(&mut self) -> Result<Rewrites, PeerError> {
        let entries = parse_json(self.call(Method::GET, "list", None).await?)?;
        let settings = self.call(Method::GET, "settings", None).await?;
        // Before 0.107.68, rewrites cannot be turned off.
        let are_enabled = settings.status() == 404 || parse_json::<RewriteSettings>(settings)?.enabled;
        Ok(Rewrites { entries, are_enabled })
    }

    fn plan(&self, fleet: &[ListedNode], claims: &[Claim], listing: &Rewrites) -> Plan {
        let problem = (!listing.are_enabled).then_some("its rewrites are turned off. Enable them, under DNS rewrites");
        Plan { problem, ..self.zone.plan(fleet, claims, &listing.entries) }
    }

    fn matching(&self, fleet: &[ListedNode], listing: &Rewrites) -> Vec<Claim> {
        self.zone.matching(fleet, &listing.entries)
    }

    async fn apply(&mut self, change: &Change, _: &Rewrites) -> Result<(), PeerError> {
        let Claim { name, address, .. } = change.claim();
        let rewrite = json!({"domain": name, "answer": address});
        let (method, action, body) = match change {
            Change::Add(_) => (Method::POST, "add", rewrite),
            // This changes only the first equal rewrite, and leaves a disabled one disabled.
            Change::Move { from, .. } => {
                (Method::PUT, "update", json!({"target": {"domain": name, "answer": from}, "update": rewrite}))
            }
            Change::Delete(_) => (Method::POST, "delete", rewrite),
        };
        require_success(self.call(method, action, Some(body)).await?).map(drop)
    }

    fn disconnect(&mut self) {
        self.http.disconnect();
    }
}

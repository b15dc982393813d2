//! A client that speaks the protocol without the agent, for attackers who have a key, a certificate or a recording.

use std::collections::BTreeMap;

use lucia_agent::client::transport::Request;
use lucia_proto::base::challenge::{Challenge, NEXT_CHALLENGE_HEADER, Scope, signed_text};
use lucia_proto::base::code::{Code, ErrorBody};
use lucia_proto::base::ids::NodeId;
use lucia_proto::calls::{Caller, Endpoint};
use lucia_proto::node::report::{HeaderProof, MachineCall, NodeCall, Proof};
use lucia_proto::pki::key::PrivateKey;
use serde::Serialize;

use super::{Machine, Raw, Wire, World};

/// A response without the parts that vary: the time and the next challenge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
}

impl Reply {
    fn from_raw(raw: &Raw) -> Self {
        let mut headers: BTreeMap<String, String> = raw
            .headers()
            .iter()
            .map(|(name, value)| (name.as_str().to_owned(), value.to_str().unwrap().to_owned()))
            .collect();
        headers.remove("date");
        // Only its presence matters, not its value.
        headers.entry(NEXT_CHALLENGE_HEADER.to_ascii_lowercase()).and_modify(|value| "(a challenge)".clone_into(value));
        let body = String::from_utf8(raw.body().to_vec()).unwrap();
        Self { status: raw.status().as_u16(), headers, body }
    }

    /// Returns the refusal code, if any.
    pub(crate) fn code(&self) -> Option<Code> {
        serde_json::from_str::<ErrorBody>(&self.body).ok().map(|body| body.error.code)
    }
}

/// A client with a key.
pub(crate) struct RawClient {
    world: World,
    wire: Wire,
    key: PrivateKey,
    /// The node id in request paths.
    pub(crate) id: NodeId,
    /// The certificate to present.
    pub(crate) certificate_pem: String,
}

impl RawClient {
    /// Creates a client inside this machine, with its credentials.
    pub(crate) fn in_machine(world: &World, machine: &Machine) -> Self {
        Self {
            world: world.clone(),
            wire: machine.connection(),
            key: machine.key(),
            id: machine.id(),
            certificate_pem: machine
                .file("certificate.pem")
                .map_or_else(String::new, |pem| String::from_utf8(pem).unwrap()),
        }
    }

    /// Signs with another key.
    pub(crate) fn with_key(mut self, key: PrivateKey) -> Self {
        self.key = key;
        self
    }

    /// Calls as another node.
    pub(crate) fn with_node_id(mut self, id: &NodeId) -> Self {
        self.id = id.clone();
        self
    }

    /// Returns a fresh challenge for this node.
    pub(crate) fn challenge(&self) -> Challenge {
        self.challenge_of(&Scope::Node(self.id.clone()))
    }

    pub(crate) fn challenge_of(&self, scope: &Scope) -> Challenge {
        self.world.controller().challenges.issue(scope, self.wire.from()).into_challenge()
    }

    /// Signs any text as a report.
    pub(crate) fn prove(&self, report: &str, challenge: &Challenge) -> Proof {
        let text = signed_text(&challenge.challenge_id, &challenge.nonce, report);
        Proof {
            challenge_id: challenge.challenge_id.clone(),
            report_json: report.to_owned(),
            signature: self.key.sign(&text).to_text(),
        }
    }

    /// Builds the request that carries a proof to a call.
    pub(crate) fn build_request(&self, call: Endpoint, proof: Proof) -> Request {
        match (call.method(), call.caller()) {
            ("GET", _) => Request {
                long_poll: std::time::Duration::ZERO,
                answer_max: call.answer_max(),
                method: "GET",
                path: call.path_for(&self.id),
                proof: Some(HeaderProof { certificate_pem: None, proof }.to_header()),
                body: None,
            },
            (_, Caller::Node) => self.post(call, &NodeCall { certificate_pem: self.certificate_pem.clone(), proof }),
            _ => self.post(call, &MachineCall { proof }),
        }
    }

    /// Builds a request with any body.
    pub(crate) fn post<T: Serialize>(&self, call: Endpoint, body: &T) -> Request {
        self.post_bytes(call, serde_json::to_vec(body).unwrap())
    }

    pub(crate) fn post_bytes(&self, call: Endpoint, body: Vec<u8>) -> Request {
        Request {
            method: "POST",
            path: call.path_for(&self.id),
            proof: None,
            body: Some(body),
            long_poll: std::time::Duration::ZERO,
            answer_max: call.answer_max(),
        }
    }

    pub(crate) async fn send(&mut self, request: &Request) -> Reply {
        Reply::from_raw(&self.wire.send_raw(request).await.unwrap())
    }

    /// Signs a report over a fresh challenge and sends it.
    pub(crate) async fn send_report(&mut self, call: Endpoint, report: &str) -> Reply {
        let proof = self.prove(report, &self.challenge());
        let request = self.build_request(call, proof);
        self.send(&request).await
    }
}

impl World {
    /// Returns the report in a node's last request to this call.
    pub(crate) fn last_report(&self, call: Endpoint, id: &NodeId) -> String {
        let seen = self.seen();
        let last = seen.iter().rev().find(|seen| seen.call == call && seen.node == *id).expect("such a call");
        let body: serde_json::Value = serde_json::from_slice(last.request.body.as_ref().unwrap()).unwrap();
        body["proof"]["reportJson"].as_str().unwrap().to_owned()
    }
}

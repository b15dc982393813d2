//! A CA for tests that returns scripted responses in order and refuses everything else.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use super::*;
use crate::ca::issuing::verify_server_leaf;
use std::time::Duration;

pub(crate) struct ScriptedResponse {
    pub(crate) about: String,
    pub(crate) answer: Result<PemChain, CaError>,
}

/// The remaining script, shared with the test.
pub(crate) type Script = Arc<Mutex<VecDeque<ScriptedResponse>>>;

pub(crate) struct FakeCa {
    issuing: IssuingCert,
    script: Script,
}

impl FakeCa {
    pub(crate) fn new(issuing: &IssuingCert) -> (Self, Script) {
        let script = Script::default();
        (Self { issuing: issuing.clone(), script: Arc::clone(&script) }, script)
    }

    fn next_response(&self, about: &str) -> Result<PemChain, CaError> {
        let next = self.script.lock().unwrap().pop_front();
        let Some(ScriptedResponse { about: expected, answer }) = next else {
            panic!("the CA was asked about {about}, which was not scripted")
        };
        assert_eq!(about, expected, "the CA was asked about another one than was scripted");
        answer
    }
}

impl Ca for FakeCa {
    fn sign_node(&self, _: &CheckedCsr, node: &LeafRules<'_>, _: UnixTime) -> Result<PemChain, CaError> {
        self.next_response(node.node_id.as_str())
    }

    fn sign_server(&self, csr: &ServerCsr, lifetime: Duration, now: UnixTime) -> Result<IssuedCertificate, CaError> {
        verify_server_leaf(
            &self.next_response(&csr.names().common_name().to_string())?,
            csr,
            &self.issuing,
            lifetime,
            now,
        )
    }

    fn issuing_certificate(&self) -> &IssuingCert {
        &self.issuing
    }

    fn check_health(&self) -> Result<String, CaError> {
        Ok("scripted".to_owned())
    }

    fn trust_level(&self) -> Trust {
        Trust::Foreign
    }
}

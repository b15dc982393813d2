//! One attempt to get a certificate: the first one, or a renewal with the same key and CSR.

use lucia_proto::base::time::UnixTime;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::answer::SignedAnswer;
use lucia_proto::node::first_contact::Pending;
use lucia_proto::node::report::{EnrollRequest, Purpose};
use thiserror::Error;

use super::Identity;
use super::accept::AcceptError;
use crate::client::transport::Transport;
use crate::client::{CallError, Client};
use crate::host::state::StateDir;

/// The outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnrollOutcome {
    /// There is a new certificate.
    Accepted,
    /// The worker has not answered yet; the same request will be repeated.
    Pending,
}

/// Why an attempt failed.
#[derive(Debug, Error)]
pub enum EnrollError {
    /// The call failed.
    #[error("enrollment failed")]
    Call(#[source] CallError),
    /// The answer was not accepted.
    #[error("cannot use the offered certificate")]
    Accept(#[source] AcceptError),
}

/// Requests a certificate: with the machine's key alone if it has no certificate yet, otherwise as the node, even if
/// its certificate has expired.
///
/// # Errors
/// Any [`EnrollError`]; the identity is unchanged.
pub async fn request_certificate<T: Transport>(
    client: &mut Client<T>,
    identity: &mut Identity,
    state: &StateDir,
) -> Result<EnrollOutcome, EnrollError> {
    let certificate = identity.certificate().cloned();
    let (call, purpose) = match certificate {
        None => (Endpoint::Enroll, Purpose::Enroll),
        Some(_) => (Endpoint::Renew, Purpose::Renew),
    };
    let report = EnrollRequest {
        node_id: identity.node_id().clone(),
        purpose,
        task_id: identity.task_id.clone(),
        csr_pem: identity.csr_pem().to_owned(),
    };
    let chain = certificate.as_ref().map(|certificate| certificate.pem.as_str());
    let answer = client.call(call, &report, chain).await.map_err(EnrollError::Call)?;
    if answer.is_pending() {
        let Pending { .. } = answer.parse_json().map_err(EnrollError::Call)?;
        return Ok(EnrollOutcome::Pending);
    }
    let signed: SignedAnswer = answer.parse_json().map_err(EnrollError::Call)?;
    // Every successful call has used a challenge, which gives the controller's time. The fallback is a time at which no
    // certificate is valid, so the answer would be rejected.
    let now = client.server_now().unwrap_or(UnixTime::EPOCH);
    identity.verify_and_store_answer(state, &signed, now).map_err(EnrollError::Accept)?;
    Ok(EnrollOutcome::Accepted)
}

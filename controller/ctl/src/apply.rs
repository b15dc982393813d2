//! Applying to join the roster, using the one call that carries its own proof.

use lucia_people::api::owner_api::ApplicationReceipt;
use lucia_proto::owners::application::Application;
use lucia_proto::pki::key::VerificationCode;

use crate::client::{Client, OwnerIdentity};
use crate::problem::{FAILED, Failure, problems};

problems! {
    /// Why the controller's reply is rejected.
    pub(crate) enum ApplyError {
        OtherCode(own: VerificationCode, sent: VerificationCode) = "code_mismatch", FAILED,
            ["the controller replied with code {sent}, but this key's code is {own}. No context was saved."],
            ["The controller is faulty or compromised. Do not approve either code"];
    }
}

/// Submits the application. Fails if the reply has a code other than `expected_code`.
pub(crate) async fn submit_application(
    me: &OwnerIdentity,
    application: &Application,
    expected_code: &VerificationCode,
) -> Result<ApplicationReceipt, Failure> {
    let applied: ApplicationReceipt = Client::apply_as_owner(me, application).await?;
    if applied.verification_code == *expected_code {
        return Ok(applied);
    }
    Err(ApplyError::OtherCode(expected_code.clone(), applied.verification_code).into())
}

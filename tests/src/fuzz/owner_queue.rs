//! The owner files between controller and worker, and their names.

use lucia_proto::files::owner_queue::{
    ApplicationFile, ClaimAnswerFile, ClaimFile, FreshnessFile, OrderAnswerFile, OwnerFile,
};
use lucia_proto::orders::SignedOrder;
use lucia_proto::owners::application::Application;
use lucia_proto::owners::freshness::FreshnessRequest;

use super::parse_and_cross_check;

/// Reads and writes a file through its own type.
macro_rules! file {
    ($name:ident, $input:expr) => {{
        let read = $name::from_bytes($input).ok();
        if let Some(value) = &read {
            let bytes = value.to_bytes().unwrap();
            assert_eq!(&$name::from_bytes(&bytes).unwrap(), value, "{}", String::from_utf8_lossy(&bytes));
            assert_eq!(parse_and_cross_check::<$name>($input, usize::MAX).as_ref(), Some(value));
        }
        read
    }};
}

pub(super) fn run(input: &[u8]) {
    if let Ok(name) = std::str::from_utf8(input)
        && let Some(of) = OwnerFile::from_file_name(name)
    {
        assert_eq!(of.file_name(), name, "two names of one file");
        assert!(name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.')), "{name:?}");
    }
    file!(FreshnessRequest, input);
    file!(FreshnessFile, input);
    file!(OrderAnswerFile, input);
    file!(ClaimFile, input);
    file!(ClaimAnswerFile, input);
    if let Some(order) = file!(SignedOrder, input) {
        assert_eq!(
            OwnerFile::from_file_name(&OwnerFile::Order(order.id()).file_name()),
            Some(OwnerFile::Order(order.id()))
        );
    }
    if let Some(ApplicationFile { application, .. }) = file!(ApplicationFile, input) {
        check_application(&application);
    }
    parse_and_cross_check::<Application>(input, usize::MAX).as_ref().into_iter().for_each(check_application);
}

/// Checks that the applicant holds the key, and applies under only this name.
fn check_application(application: &Application) {
    let Ok(key) = application.verify_key_possession() else { return };
    assert_eq!(key.to_pem().trim_end(), application.public_key_pem.trim_end());
    let renamed = Application { name: "somebody".parse().unwrap(), ..application.clone() };
    assert!(renamed.verify_key_possession().is_err() || renamed.name == application.name, "a name that nobody signed");
}

//! The worker's signed list of names, which alone decides which records exist.

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_people::api::owner_api::NamesView;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::LIST_AGE_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::lists::NamedNode;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::rollback::HighWaterMark;
use serde::{Deserialize, Serialize};

use crate::state::StateFile;

pub(crate) const FILE: StateFile =
    StateFile { name: "names.json", without: "the connector then accepts any list of the last 24 hours" };

/// A list that was verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NameList {
    mark: HighWaterMark,
    signed_at: UnixTime,
    pub(super) entries: Vec<NamedNode>,
}

impl NameList {
    /// Accepts a recent list that a worker of this root has signed, unless it is older than `current`.
    pub(crate) fn verify(
        view: &NamesView,
        root: &Root,
        current: Option<&Self>,
        now: UnixTime,
    ) -> Result<Self, Failure> {
        let (Some(signed), Some(bundle)) = (&view.names, &view.bundle) else {
            return Err(Failure::new(
                "the controller has no list of names. Run on its host: lucia-enrollment-worker status",
            ));
        };
        let bundle = bundle.verify(root)?;
        let list = signed.verify(&bundle, &root.sha256())?;
        list.check_supersedes(current.map(|current| &current.mark), &bundle).or_failed(
            "the controller offers an older list of names, so it is behind or compromised. Run on its host: \
             lucia-enrollment-worker status",
        )?;
        let signed_at = list.payload().time;
        if !list.is_fresh(now) {
            return Err(Failure::new(outdated(signed_at)));
        }
        Ok(Self { mark: *list.high_water_mark(), signed_at, entries: list.payload().entries.clone() })
    }

    pub(crate) const fn sha256(&self) -> Digest {
        self.mark.version_mark().sha256
    }

    /// Says why no address may change, if the controller could be hiding a removal with this list.
    pub(crate) fn expiry(&self, now: UnixTime) -> Option<String> {
        (now.since(self.signed_at) > LIST_AGE_MAX).then(|| outdated(self.signed_at))
    }
}

fn outdated(signed_at: UnixTime) -> String {
    format!(
        "the worker's list of names is dated {signed_at}, so it cannot be relied on. Check this machine's clock, and run on \
         the site's host: lucia-enrollment-worker status"
    )
}

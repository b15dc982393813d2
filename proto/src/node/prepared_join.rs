//! What `lucia-node-agent join --prepare` prints for `luciactl nodes add` and `setup --local`.

use serde::{Deserialize, Serialize};

use crate::base::ids::NodeId;
use crate::base::names::Hostname;
use crate::pki::key::Fingerprint;

/// Who a machine says that it is. The channel that carries this must prove which machine that is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum PreparedJoin {
    /// It has a key, and will ask for this name.
    Machine {
        /// The name.
        hostname: Hostname,
        /// The key's fingerprint.
        fingerprint: Fingerprint,
    },
    /// It has joined this fleet already.
    Node {
        /// Its id.
        node_id: NodeId,
    },
}

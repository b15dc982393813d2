//! The orders part of a heartbeat reply, parsed so that one bad part does not affect the others.

use lucia_daemon::failure::Failure;
use lucia_proto::base::json::{self, JsonError};
use lucia_proto::base::limits::{ANSWER_MAX, JSON_DEPTH_MAX, SIGNED_ORDER_MAX};
use lucia_proto::orders::SignedOrder;
use lucia_proto::owners::freshness::SignedFreshness;
use lucia_proto::owners::roster::SignedRoster;
use lucia_proto::pki::bundle::SignedBundle;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use thiserror::Error;

use crate::host::state::StateError;
use crate::orders::record;

/// Why a part was rejected. Each message stays the same across repeats up to its second colon.
#[derive(Debug, Error)]
pub enum OfferError {
    /// The part is malformed.
    #[error("rejected the {0} in the controller's reply")]
    Malformed(&'static str, #[source] JsonError),
    /// The part is not signed by the root or a worker, or is a rollback.
    #[error("rejected the {0} in the controller's reply")]
    Refused(&'static str, #[source] Failure),
    /// There is no bundle to identify the fleet's worker.
    #[error("rejected a roster or the worker's answer: there is no bundle to verify it with")]
    NoBundle,
    /// The part is valid but cannot be stored.
    #[error("cannot save the controller's reply; it will be sent again")]
    State(#[from] StateError),
}

impl OfferError {
    /// Returns the suggested fix.
    #[must_use]
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::Malformed { .. } => {
                "run the same version of controller and agent; the current roster and bundle stay in force"
            }
            Self::Refused(..) => {
                "run `lucia-enrollment-worker status` on the worker's host; if it is healthy, something in between \
                 is altering its messages. The current roster and bundle stay in force"
            }
            Self::NoBundle => "none needed; the bundle comes with the next certificate",
            Self::State(_) => record::WRITE_HINT,
        }
    }
}

/// The outcome for one part, whether present or absent.
#[derive(Debug)]
pub struct PartOutcome {
    /// The part: `bundle`, `roster`, `freshness` or `orders`.
    pub call: &'static str,
    /// Why it was rejected.
    pub refused: Option<OfferError>,
}

/// [`lucia_proto::orders::exchange::OrdersReply`], with each part parsed or rejected separately.
#[derive(Debug, Default)]
pub struct Offer {
    pub(super) bundle: Option<Result<SignedBundle, OfferError>>,
    pub(super) roster: Option<Result<SignedRoster, OfferError>>,
    pub(super) freshness: Option<Result<SignedFreshness, OfferError>>,
    pub(super) order: Option<Result<SignedOrder, OfferError>>,
}

/// The same parts, unparsed.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawOffer {
    bundle: Option<Value>,
    roster: Option<Value>,
    freshness: Option<Value>,
    #[serde(rename = "intent")]
    order: Option<Value>,
}

impl Offer {
    /// Returns whether it carries an order, valid or not.
    #[must_use]
    pub const fn has_order(&self) -> bool {
        self.order.is_some()
    }

    /// Splits a reply's `orders` member into its parts.
    #[must_use]
    pub fn parse(orders: &Value) -> Self {
        let parts: RawOffer = match parse_part("orders", orders, ANSWER_MAX) {
            Ok(parts) => parts,
            Err(error) => return Self { order: Some(Err(error)), ..Self::default() },
        };
        Self {
            bundle: parts.bundle.map(|part| parse_part("bundle", &part, ANSWER_MAX)),
            roster: parts.roster.map(|part| parse_part("roster", &part, ANSWER_MAX)),
            freshness: parts.freshness.map(|part| parse_part("freshness", &part, ANSWER_MAX)),
            order: parts.order.map(|part| parse_part("intent", &part, SIGNED_ORDER_MAX)),
        }
    }
}

/// Round-trips through text, so that the part is parsed as strictly as a whole response.
fn parse_part<T: DeserializeOwned>(part_name: &'static str, part: &Value, max_bytes: usize) -> Result<T, OfferError> {
    let text = json::to_string(part).map_err(|source| OfferError::Malformed(part_name, source))?;
    json::from_str(&text, max_bytes, JSON_DEPTH_MAX).map_err(|source| OfferError::Malformed(part_name, source))
}

//! The macro for call tables, and the table of calls that machines and nodes make.
//!
//! Each row fully describes a call: request and response types, who may call, and the body limit. The controller routes
//! by the rows, the agent and `luciactl` take their paths from them, and tests try every row as every actor. Calls made
//! by people have their own table in `lucia_people::api::calls`.

use std::fmt;
use std::time::Duration;

use crate::base::challenge;
use crate::base::code::Code;
use crate::base::limits::{
    ANSWER_MAX, BODY_MAX, COPY_PIECE_MAX, DISCOVER_BODY_MAX, DOWNLOAD_TIME_MAX, REQUESTS_LONG_POLL_MAX,
    RESULTS_CALL_MAX,
};
use crate::node::{answer, first_contact, heartbeat, provisioning, registration, removal, report, requests};

/// One call; `W` says who may make it.
#[derive(Clone, Copy, Debug)]
pub struct CallSpec<W> {
    /// The HTTP method.
    pub method: &'static str,
    /// The path, with any `{id}` or `{code}` placeholder.
    pub path: &'static str,
    /// The allowed query parameters.
    pub query: &'static [QueryParam],
    /// Who may call.
    pub access: W,
    /// Maximum body size in bytes; 0 means no body.
    pub body_max: usize,
    /// How the response is delivered.
    pub delivery: Delivery,
    /// Error codes that it can return, in addition to those common to all calls.
    pub error_codes: &'static [Code],
    /// A description of the call.
    pub description: &'static str,
}

/// How a response is delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Sent immediately, in one piece.
    Immediate,
    /// Sent in one piece, after waiting up to this long for something to send.
    LongPoll(Duration),
    /// Server-Sent Events, which never end.
    Events,
    /// Streamed at the reader's pace for at most this long, and never held in memory in full.
    Stream(Duration),
}

/// A query parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryParam {
    /// `after`: entries with a higher number.
    AfterNumber,
    /// `after`: entries with a later name.
    AfterName,
    /// `after`: entries older than the one with this code.
    AfterCode,
    /// `limit`: the number of entries, given as its maximum and its default.
    Limit(usize, usize),
    /// `wait`: seconds to wait for the first entry, up to this maximum.
    Wait(u64),
    /// `nonce`: 32 random bytes in hex, which the answer must contain.
    Nonce,
    /// `known`: the SHA-256 of content that the caller has, and that the answer leaves out.
    Known,
    /// A text, given as its name, its most characters and its meaning.
    Text(&'static str, usize, &'static str),
}

impl QueryParam {
    /// Returns the parameter's name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AfterNumber | Self::AfterName | Self::AfterCode => "after",
            Self::Limit(..) => "limit",
            Self::Wait(_) => "wait",
            Self::Nonce => "nonce",
            Self::Known => "known",
            Self::Text(name, ..) => name,
        }
    }
}

impl fmt::Display for QueryParam {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        match self {
            Self::AfterNumber => f.write_str(" (a number)"),
            Self::AfterName => f.write_str(" (a hostname)"),
            Self::AfterCode => f.write_str(" (a code)"),
            Self::Nonce | Self::Known => f.write_str(" (64 hex digits)"),
            Self::Text(_, most, _) => write!(f, " (up to {most} characters)"),
            Self::Limit(most, _) => write!(f, " (1 to {most})"),
            Self::Wait(most) => write!(f, " (0 to {most} seconds)"),
        }
    }
}

/// The request and response types of a call.
pub trait Call {
    /// The request body, or `()` if the call has none.
    type Request;
    /// The response body.
    type Response;
    /// The maximum body size.
    const BODY_MAX: usize;
}

/// Defines a table of calls: an enum with one variant per row, and a module `on` with one [`Call`] type per row. Under
/// the `cfg` after `schemas if`, each row also provides the JSON schemas of its types.
#[macro_export]
macro_rules! calls {
    (
        $(#[$about:meta])* $table:ident by $by:ty, schemas if $schemas:meta;
        $($(#[doc = $doc:literal])* $name:ident: $method:literal $path:literal $(? $query:expr)?, $who:expr, $max:expr, $request:ty => $answer:ty $(as $ends:expr)? $(, $refuses:expr)?;)*
    ) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $table {
            $($(#[doc = $doc])* $name,)*
        }

        impl $table {
            /// Every row.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the call's specification.
            #[must_use]
            pub const fn row(self) -> $crate::calls::CallSpec<$by> {
                match self {
                    $(Self::$name => {
                        let query: &[$crate::calls::QueryParam] = &[];
                        $(let _ = query; let query: &[$crate::calls::QueryParam] = &$query;)?
                        let error_codes: &[$crate::base::code::Code] = &[];
                        $(let _ = error_codes; let error_codes: &[$crate::base::code::Code] = &$refuses;)?
                        let delivery = $crate::calls::Delivery::Immediate;
                        $(let _ = delivery; let delivery = $ends;)?
                        let description = concat!($($doc),*);
                        $crate::calls::CallSpec { method: $method, path: $path, query, access: $who, body_max: $max, delivery, error_codes, description }
                    })*
                }
            }

            /// The HTTP method.
            #[must_use]
            pub const fn method(self) -> &'static str {
                self.row().method
            }

            /// The path, with any `{id}` or `{code}` placeholder.
            #[must_use]
            pub const fn path(self) -> &'static str {
                self.row().path
            }

            /// Returns the path with this id, code or name filled in.
            #[must_use]
            pub fn path_for(self, at: &impl ToString) -> String {
                let at = at.to_string();
                self.path().replace("{id}", &at).replace("{code}", &at).replace("{name}", &at)
            }

            /// Maximum body size in bytes; 0 means no body.
            #[must_use]
            pub const fn body_max(self) -> usize {
                self.row().body_max
            }

            /// Who may call.
            #[must_use]
            pub const fn caller(self) -> $by {
                self.row().access
            }

            /// Returns the schemas of the request and the response.
            #[$schemas]
            pub fn schemas(self, generator: &mut schemars::SchemaGenerator) -> [schemars::Schema; 2] {
                match self { $(Self::$name => [generator.subschema_for::<$request>(), generator.subschema_for::<$answer>()],)* }
            }
        }

        /// The request and response types of each call.
        pub mod on {
            use super::*;

            $(
                $(#[doc = $doc])*
                #[derive(Clone, Copy, Debug)]
                pub struct $name;

                impl $crate::calls::Call for $name {
                    type Request = $request;
                    type Response = $answer;
                    const BODY_MAX: usize = $max;
                }
            )*
        }
    };
}

/// Who may make a call in the machines' API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Anyone who can reach the port; the response reveals nothing.
    Anyone,
    /// Anyone, while the discovery window is open.
    WindowOpen,
    /// Any machine, authenticated by its proof and a join token's signature.
    WithJoinToken,
    /// Any machine, authenticated by its proof. Only the worker can check its provisioning token.
    Provisioning,
    /// Anyone, if the registration endpoint is enabled.
    Registering,
    /// A machine in the journal, authenticated by its proof.
    Machine,
    /// A managed node, authenticated by its proof and certificate.
    Node,
    /// A former node, authenticated by its key alone, since its certificate may have expired.
    Barred,
}

use Caller::{Anyone, Barred, Machine, Node, Provisioning, Registering, WindowOpen, WithJoinToken};

calls! {
    /// Every call of machines and nodes.
    Endpoint by Caller, schemas if cfg(false);

    /// Returns a challenge for first contact.
    BootChallenge: "GET" "/api/boot/challenge", WindowOpen, 0, () => challenge::Challenge;
    /// Introduces a machine to the controller.
    Discover: "POST" "/api/boot/discover", WindowOpen, DISCOVER_BODY_MAX, report::DiscoverCall => first_contact::Discovered;
    /// Returns a challenge for one machine.
    MachineChallenge: "GET" "/api/boot/devices/{id}/challenge", Anyone, 0, () => challenge::Challenge;
    /// Introduces a machine that has a join token; 202 until the worker has answered. Works while the window is closed.
    Join: "POST" "/api/boot/devices/{id}/join", WithJoinToken, DISCOVER_BODY_MAX, report::DiscoverCall => first_contact::Discovered;
    /// Relays a sealed request to the worker, for admission or Choria credentials; 202 until the worker has answered.
    Provision: "POST" "/api/boot/devices/{id}/provision", Provisioning, DISCOVER_BODY_MAX, report::DiscoverCall => provisioning::ProvisioningAnswer;
    /// Returns the machine's current phase.
    MachineState: "GET" "/api/boot/devices/{id}", Machine, 0, () => first_contact::MachineState;
    /// Returns the installation that was approved for the machine.
    Installation: "GET" "/api/boot/devices/{id}/installation", Machine, 0, () => first_contact::Installation;
    /// Claims the one-time permission to install.
    Grant: "POST" "/api/boot/devices/{id}/grant", Machine, BODY_MAX, report::MachineCall => first_contact::Grant;
    /// Reports the installer's progress.
    Progress: "POST" "/api/boot/devices/{id}/progress", Machine, BODY_MAX, report::MachineCall => first_contact::Accepted;
    /// Requests the first certificate; 202 until the worker has answered.
    Enroll: "POST" "/api/boot/devices/{id}/enroll", Machine, BODY_MAX, report::MachineCall => answer::SignedAnswer;
    /// Returns a challenge for one node.
    NodeChallenge: "GET" "/api/nodes/{id}/challenge", Anyone, 0, () => challenge::Challenge;
    /// Reports that the node is online, and fetches its orders.
    Heartbeat: "POST" "/api/nodes/{id}/heartbeat", Node, BODY_MAX, report::NodeCall => heartbeat::HeartbeatReply;
    /// Renews the certificate; 202 until the worker has answered. The only call that accepts an expired certificate.
    Renew: "POST" "/api/nodes/{id}/renew", Node, BODY_MAX, report::NodeCall => answer::SignedAnswer;
    /// A node leaves the fleet; its report is a [`report::BareReport`]. Safe to repeat.
    Leave: "POST" "/api/nodes/{id}/leave", Node, BODY_MAX, report::NodeCall => first_contact::Accepted;
    /// Returns a barred key's removal; 202 until the worker has signed it. Its report is a [`report::BareReport`].
    Removal: "POST" "/api/nodes/{id}/removal", Barred, BODY_MAX, report::DiscoverCall => removal::RemovalReply;
    /// Reports that a node which was removed or has left has withdrawn access; 202 until that is recorded. Safe to repeat.
    Withdrawal: "POST" "/api/nodes/{id}/withdrawal", Barred, BODY_MAX, removal::Withdrawal => first_contact::Accepted;
    /// A node waits for its owners; its report is a [`requests::RequestsReport`].
    Requests: "POST" "/api/nodes/{id}/requests", Node, BODY_MAX, report::NodeCall => requests::RequestsReply as Delivery::LongPoll(REQUESTS_LONG_POLL_MAX);
    /// A node reports on jobs and answers asks; the body is a [`ResultsBody`](crate::node::results::ResultsBody). Safe to repeat.
    Results: "POST" "/api/nodes/{id}/results", Node, RESULTS_CALL_MAX, report::BodyCall => first_contact::Accepted;
    /// Returns the bytes of a file that a signed order names; its report is a [`report::DownloadRequest`].
    Download: "GET" "/api/nodes/{id}/agent", Node, 0, () => Vec<u8> as Delivery::Stream(DOWNLOAD_TIME_MAX);
    /// Takes the next piece of a copy from a node, as plain bytes; its header has a [`report::UploadRequest`]. Safe to repeat.
    Upload: "POST" "/api/nodes/{id}/upload", Node, COPY_PIECE_MAX, Vec<u8> => report::UploadReply;
    /// Announces a machine's CA, as Janus specifies; 201.
    Register: "POST" "/register", Registering, registration::ANNOUNCEMENT_MAX, registration::Announcement => registration::Registered;
    /// Returns the fleet's trust to a caller with the announcement's poll secret; 202 until it is approved.
    PollRegistration: "GET" "/register/{id}", Registering, 0, () => registration::FleetTrust;
}

impl Endpoint {
    /// Returns the size of the largest answer, in bytes. Clients read no further.
    #[must_use]
    pub const fn answer_max(self) -> usize {
        match self {
            Self::Provision => provisioning::PROVISIONING_ANSWER_MAX,
            Self::Removal => 3 * ANSWER_MAX,
            _ => ANSWER_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::NodeId;

    #[test]
    fn routes_are_unique_and_only_posts_take_bodies() {
        let mut seen = std::collections::BTreeSet::new();
        for spec in Endpoint::ALL {
            assert!(seen.insert((spec.method(), spec.path())), "{spec:?}");
            assert!(spec.method() == "POST" || spec.body_max() == 0, "{spec:?}");
            assert!(
                spec.path().starts_with(if spec.caller() == Registering { "/register" } else { "/api/" }),
                "{spec:?}"
            );
        }
    }

    #[test]
    fn path_for_fills_in_the_id() {
        let id: NodeId = "0123456789abcdef0123456789abcdef".parse().unwrap();
        assert_eq!(Endpoint::Heartbeat.path_for(&id), format!("/api/nodes/{id}/heartbeat"));
    }
}

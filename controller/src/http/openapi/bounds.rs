//! The bounds of lists and plain strings, which their Rust types do not express. The numbers come from the code.

use lucia_people::api::host_api::{ERASE, EVENTS_PER_ANSWER_MAX};
use lucia_people::api::read_only::FOLLOWING_PER_OWNER_MAX;
use lucia_proto::base::limits::{
    ADDRESSES_PER_INTERFACE_MAX, ASSERTION_SIGNATURE_MAX, AUDIT_PER_ANSWER_MAX, CLIENT_DATA_MAX, CPUS_MAX,
    DISK_BYTES_MAX, DISKS_MAX, DRAFTS_MAX, DRAFTS_PER_ANSWER_MAX, GPUS_MAX, INSTALLED_PACKAGES_MAX, INSTANCES_MAX,
    INTERFACES_MAX, MACHINES_MAX, MEMORY_BYTES_MAX, NODES_PER_ANSWER_MAX, ORDER_BODY_MAX, ORDER_MAX, ORDER_NODES_MAX,
    ORDER_SIGNATURES_MAX, OWNERS_MAX, PASSKEYS_PER_OWNER_MAX, PENDING_ORDERS_LISTED_MAX, PUBLIC_KEY_PEM_MAX,
    QUERY_BODY_MAX, SAMPLES_MAX, SESSIONS_PER_OWNER_MAX, SPKI_DER_MAX, TOKENS_PER_OWNER_MAX, UPDATE_PACKAGES_MAX,
};
use lucia_proto::node::logs::{LOG_BYTES_MAX, LOG_LINES_MAX};
use lucia_proto::test_support::schemas::{SIGNATURE, base64};
use serde_json::{Value, json};

/// The bound of one member, where its type has none of its own.
pub(super) fn member_bound(type_name: &str, key: &str) -> Option<Value> {
    let items = |most: usize| json!({"maxItems": most});
    let chars = |most: usize| json!({"maxLength": most});
    Some(match (type_name, key) {
        ("InventoryFields", "logicalCpuCount") => json!({"minimum": 1, "maximum": CPUS_MAX}),
        ("InventoryFields", "memoryBytes") => json!({"minimum": 1, "maximum": MEMORY_BYTES_MAX}),
        ("InventoryFields", "interfaces") => items(INTERFACES_MAX),
        ("InventoryFields", "disks") => items(DISKS_MAX),
        ("Interface", "addresses") => items(ADDRESSES_PER_INTERFACE_MAX),
        ("Disk", "sizeBytes") => json!({"maximum": DISK_BYTES_MAX}),
        ("OnboardingView", "devices") => items(MACHINES_MAX),
        ("AgentLine", "kinds" | "missingFeatures") => items(32),
        ("AgentsView", "agents") => items(NODES_PER_ANSWER_MAX),
        ("NodesView", "nodes") => items(NODES_PER_ANSWER_MAX),
        ("NodeView", "gpus") => items(GPUS_MAX),
        ("NodeView", "earlierMeans") => items(13),
        ("NodeView", "samples") => items(SAMPLES_MAX),
        ("NodeView", "renames") | ("KeptRow", "refused") => items(8),
        ("FrozenRow" | "EventLine", "holders") => items(INSTANCES_MAX),
        ("EventsView", "events") => items(EVENTS_PER_ANSWER_MAX),
        ("ApproveForm", "confirmation") => json!({"const": ERASE}),
        ("CountersView", "refusals") => json!({"propertyNames": {"$ref": "#/components/schemas/Code"}}),
        ("StatusView" | "ControllerView", "version") => chars(64),
        ("FailoverView", "controllers") => items(lucia_people::api::failover::CONTROLLERS_MAX),
        ("FailoverView", "relayProblem") | ("ControllerView", "problem") => chars(4096),
        ("Application" | "ReadOnlyForm" | "NodeStacks", "publicKeyPem") => chars(PUBLIC_KEY_PEM_MAX),
        ("Application", "signature") => json!({"maxLength": 88, "pattern": SIGNATURE}),
        ("ResultsView", "results") => items(ORDER_NODES_MAX),
        ("StateOrdersView", "orders") => items(DRAFTS_MAX),
        ("DraftsView", "drafts") => items(DRAFTS_PER_ANSWER_MAX),
        ("DraftLine", "signers") | ("DraftView", "signatures") => items(ORDER_SIGNATURES_MAX),
        // Each node reports an outcome, and so does the worker for the orders it carries out.
        ("DraftLine", "outcomes") => items(2 * ORDER_NODES_MAX),
        ("DraftLine", "gone" | "stages") => items(ORDER_NODES_MAX),
        ("NodeLine", "unmeasuredDisks") => items(lucia_proto::node::usage::DISKS_LISTED_MAX),
        ("NodeLine", "ignoredDisks") => items(lucia_people::api::labels::LABELS_MAX),
        ("NodeLine", "recordConflicts") | ("NodeView", "records") => items(2),
        ("OrdersHeld", "waiting" | "differences" | "stackProblems" | "failedRuns") => items(PENDING_ORDERS_LISTED_MAX),
        ("Draft", "intentJson") => chars(ORDER_MAX),
        ("DraftForm", "nodes") => items(ORDER_NODES_MAX),
        ("DraftForm" | "RolloutForm" | "Draft", "body") => chars(ORDER_BODY_MAX),
        ("Assertion", "clientDataJson") => chars(CLIENT_DATA_MAX),
        // WebAuthn level 2, section 6.1: no extensions, no attested key.
        ("Assertion", "authenticatorData") => base64(37),
        ("Assertion", "signature") => base64(ASSERTION_SIGNATURE_MAX),
        ("PasskeyForm", "publicKey") => base64(SPKI_DER_MAX),
        ("PasskeysView", "passkeys") => items(OWNERS_MAX * PASSKEYS_PER_OWNER_MAX),
        ("SessionsView", "sessions") => items(OWNERS_MAX * SESSIONS_PER_OWNER_MAX),
        ("SessionsView", "readOnly") => items(OWNERS_MAX * (SESSIONS_PER_OWNER_MAX + FOLLOWING_PER_OWNER_MAX)),
        ("SignInLink", "pageOrigin") => json!({"maxLength": 267, "pattern": "^https://[a-z0-9.-]+(:[0-9]{1,5})?$"}),
        ("TokensView", "tokens") => items(OWNERS_MAX * TOKENS_PER_OWNER_MAX),
        ("ProgressView", "nodes") => items(ORDER_NODES_MAX),
        ("UpdatesView" | "RolloutForm", "nodes") => items(MACHINES_MAX),
        ("PackagesView", "nodes") => items(MACHINES_MAX),
        ("NodePackages", "packages") => items(INSTALLED_PACKAGES_MAX),
        ("PackageChangesView", "sets") => items(2 * lucia_people::api::packages::CHANGES_PER_RESPONSE),
        ("ChangeSet", "changes") => items(2 * INSTALLED_PACKAGES_MAX),
        ("Updates", "packages") => items(UPDATE_PACKAGES_MAX),
        ("PackageVersions", "upgrades" | "additions") => {
            let (name, version) = ("[A-Za-z0-9][A-Za-z0-9+._:-]{0,99}", "[A-Za-z0-9][A-Za-z0-9+.~:-]{0,99}");
            let group = format!("{name}(,{name})*={version}");
            json!({"maxLength": ORDER_BODY_MAX, "pattern": format!("^({group}( {group})*)?$")})
        }
        ("UpdatesLine", "otherUpgraders") => items(4),
        ("HistoryView" | "DiskHistory" | "ContainerHistory", "points") => items(lucia_people::api::history::POINTS_MAX),
        ("RolloutView", "waves") => items(lucia_people::api::waves::ROLLOUT_NODES_MAX),
        ("RolloutDrafts", "waveOfNode") => json!({
            "maxItems": lucia_people::api::waves::ROLLOUT_ORDERS_MAX,
            "items": {"type": "array", "maxItems": ORDER_NODES_MAX, "items": {"type": "integer", "minimum": 0, "maximum": ORDER_NODES_MAX - 1}},
        }),
        ("RolloutDrafts", "drafts") => items(lucia_people::api::waves::ROLLOUT_ORDERS_MAX),
        ("RolloutForm", "first" | "then") => chars(32),
        ("WaveView", "why") => chars(4096),
        ("LogView", "lines") => items(LOG_LINES_MAX),
        // An escaped byte takes up to eight characters.
        ("LogLine", "text") => chars(8 * LOG_BYTES_MAX),
        ("AskForm", "body") => chars(QUERY_BODY_MAX),
        ("LabelsView", "nodes") => items(MACHINES_MAX),
        // Only the body's size bounds it, and a key takes at least four bytes there.
        ("TrustView", "registerContent") => chars(lucia_proto::base::limits::REGISTER_MAX),
        ("ScriptsView", "scripts") => items(lucia_people::api::scripts::SCRIPTS_MAX),
        ("AuditView", "entries") | ("ActsView", "acts") => items(AUDIT_PER_ANSWER_MAX),
        ("ActLine", "signers") => items(OWNERS_MAX),
        ("ActLine", "nodes") => items(ORDER_NODES_MAX),
        ("ActLine", "script") => chars(8 * lucia_proto::base::limits::SCRIPT_FILE_MAX),
        ("ErrorText", "message") => chars(4096),
        _ => return None,
    })
}

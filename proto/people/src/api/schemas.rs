//! JSON schemas for types with their own validation, which a derive cannot see. All other types derive theirs.

use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{TOKEN_LIFETIME_MAX, WINDOW_MAX};
use lucia_proto::owners::owner::{OwnerId, OwnerName};
use lucia_proto::schemas;
use lucia_proto::test_support::schemas::text;
use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

use crate::api::alerts::ReceiverName;
use crate::api::alerts::kinds::AlertName;
use crate::api::audit::AuditActor;
use crate::api::calls::{EventStream, OpenApiDocument, PrometheusText, RawBytes};
use crate::api::host_api::Minutes;
use crate::api::mutes::AlertSelector;
use crate::api::scripts::ScriptName;
use crate::api::token::{Days, TokenName, TokenScope, TokenScopes, TokenSecret};

schemas! {
    generator;
    Minutes => json!({
        "type": "integer", "description": "How long new machines may ask for approval.",
        "minimum": 1, "maximum": WINDOW_MAX.as_secs() / 60,
    }),
    Days => json!({
        "type": "integer", "description": "How long a token is valid.",
        "minimum": 1, "maximum": TOKEN_LIFETIME_MAX.as_secs() / (24 * 3600),
    }),
    TokenName => text("The name of a token.", "^[a-z][a-z0-9_.-]{0,31}$", 32),
    TokenSecret => text("A token.", "^t1\\.[A-Za-z0-9_-]{42}[AEIMQUYcgkosw048]$", 46),
    TokenScopes => json!({
        "type": "array", "description": "What a token may read.",
        "items": generator.subschema_for::<TokenScope>(), "minItems": 1,
        "maxItems": TokenScope::ALL.len(), "uniqueItems": true,
    }),
    ScriptName => text("The name of a saved script.", "^[A-Za-z0-9][A-Za-z0-9_.-]{0,63}$", 64),
    ReceiverName => text("The name of a receiver of alerts.", "^[A-Za-z0-9][A-Za-z0-9_.-]{0,31}$", 32),
    AlertName => text("The stable name of a kind of alert.", "^[A-Za-z0-9][A-Za-z0-9_.-]{0,31}$", 32),
    AlertSelector => text("An alert's name, and optionally a colon and its subject.", "^[A-Za-z0-9][A-Za-z0-9_.-]{0,31}(:.{1,128})?$", 161),
    AuditActor => actor_schema(generator),
    EventStream as "Events" => json!({"type": "string"}),
    PrometheusText as "Metrics" => json!({"type": "string"}),
    RawBytes as "Bytes" => json!({"type": "string"}),
    OpenApiDocument as "Document" => json!({"type": "object", "required": ["openapi", "paths"]}),
}

/// An actor has exactly the members of its kind.
fn actor_schema(generator: &mut SchemaGenerator) -> Value {
    let of = |kind: &str, members: &[(&str, Value)]| {
        let members = [&[("kind", json!({"const": kind}))], members].concat();
        let required: Vec<_> = members.iter().map(|(name, _)| *name).collect();
        let properties: Map<_, _> = members.into_iter().map(|(name, schema)| (name.to_owned(), schema)).collect();
        json!({"type": "object", "additionalProperties": false, "properties": properties, "required": required})
    };
    let person = [
        ("ownerId", generator.subschema_for::<OwnerId>().to_value()),
        ("name", generator.subschema_for::<OwnerName>().to_value()),
    ];
    json!({
        "description": "Who performed an action.",
        "oneOf": [
            of("operator", &[("uid", json!({"type": "integer", "minimum": 0, "maximum": u32::MAX}))]),
            of("owner", &person),
            of("applicant", &person),
            of("node", &[("nodeId", generator.subschema_for::<NodeId>().to_value())]),
            of("worker", &[]),
            of("controller", &[]),
        ],
    })
}

//! JSON schemas of the types that check their own form, which a derive cannot see. All others derive theirs.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

use crate::base::actions::AuditAction;
use crate::base::bounded::{List, Text};
use crate::base::bytes::Base64;
use crate::base::challenge::{ChallengeId, Nonce};
use crate::base::digest::Digest;
use crate::base::ids::{BootId, NodeId, StartId, TaskId};
use crate::base::labels::{LABELS_MAX, LabelKey, LabelValue, Labels};
use crate::base::limits::{CREDENTIAL_ID_MAX, SCRIPT_MAX, SIGNATURE_DER_MAX, SIGNED_PAYLOAD_MAX};
use crate::base::names::{DiskId, Hostname, JoinTokenName};
use crate::base::time::UnixTime;
use crate::node::feature::FeatureName;
use crate::node::heartbeat::{CudaVersion, GpuUuid};
use crate::node::inventory::{DevicePath, HardwareInventory, InterfaceName, InventoryFields, MacAddress};
use crate::node::logs::LogPosition;
use crate::node::packages::PackageWord;
use crate::node::registration::{MACHINE_CA_PEM_MAX, MachineCa};
use crate::orders::{Assertion, OrderId, OrderSignature, Script, Subject};
use crate::owners::checks::CheckName;
use crate::owners::freshness::SignedFreshness;
use crate::owners::owner::{CredentialId, OwnerId, OwnerName};
use crate::owners::roster::SignedRoster;
use crate::owners::schedules::ScheduleName;
use crate::pki::bundle::SignedBundle;
use crate::pki::key::{Base64PublicKey, Fingerprint, VerificationCode};
use crate::pki::sealed::{SECRET_MAX, SealedSecret};
use crate::pki::signed::SignedPayload;
use crate::register::SignedRegister;
use crate::stacks::names::StackName;

/// Padded base64.
const BASE64: &str = "^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$";
/// P1363, 64 bytes in base64.
pub const SIGNATURE: &str = "^[A-Za-z0-9+/]{86}==$";
const UUID: &str = "^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$";
const HEX_16: &str = "^[0-9a-f]{32}$";
const HEX_32: &str = "^[0-9a-f]{64}$";
/// Printable text (`lucia_proto::base::text`), as far as a pattern of 16-bit code units can express it.
const PRINTABLE: &str = "^[^\\u0000-\\u001f\\u007f-\\u009f\\u00ad\\u061c\\u200b-\\u200f\\u2028-\\u202e\\u2060-\\u206f\\ufeff\\ufff0-\\uffff]*$";

/// Implements `JsonSchema` for each `Type => schema`. The first word names the generator, for schemas that refer to others.
/// `Type as "Name"` publishes it under another name, so that generated clients survive a rename.
#[macro_export]
macro_rules! schemas {
    ($generator:ident; $($name:ident $(as $published:literal)? => $schema:expr,)*) => {$(
        impl schemars::JsonSchema for $name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                [$($published,)? stringify!($name)][0].into()
            }

            #[allow(unused_variables, reason = "most schemas refer to no other")]
            fn json_schema($generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::Schema::try_from($schema).unwrap_or_else(|_| unreachable!("a schema is an object"))
            }
        }
    )*};
}

schemas! {
    generator;
    NodeId => text("The id of a node or machine: the first 32 hex digits of its key's fingerprint.", HEX_16, 32),
    OwnerId => text("The permanent id of a member of the roster.", HEX_16, 32),
    StartId => text("One start of an agent.", HEX_16, 32),
    Subject => text("The name of an account.", "^[a-z_][a-z0-9._-]*$", 64),
    CheckName => text("The name of a check.", "^[A-Za-z0-9][A-Za-z0-9_.-]{0,31}$", 32),
    ScheduleName => text("The name of a schedule.", "^[A-Za-z0-9][A-Za-z0-9_.-]{0,31}$", 32),
    PackageWord => text("The name, architecture or version of a package.", "^[A-Za-z0-9+._:~-]+$", 200),
    StackName => text("The name of a stack.", "^[a-z0-9][a-z0-9_-]*$", 63),
    Base64PublicKey => text("A P-256 public key: its DER, in base64.", "^[A-Za-z0-9+/]{122}==$", 124),
    LabelKey => text("The key of a label.", "^[A-Za-z0-9][A-Za-z0-9_.-]{0,31}$", 32),
    LabelValue => text("The value of a label.", "^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$", 63),
    Labels => json!({
        "type": "object", "description": "Labels by key.", "maxProperties": LABELS_MAX,
        "propertyNames": generator.subschema_for::<LabelKey>(),
        "additionalProperties": generator.subschema_for::<LabelValue>(),
    }),
    MachineCa => json!({"type": "string", "description": "A CA certificate in PEM.", "pattern": "-----BEGIN CERTIFICATE-----", "maxLength": MACHINE_CA_PEM_MAX}),
    JoinTokenName => text("The name of a join token.", "^[a-z][a-z0-9_.-]*$", 32),
    SealedSecret => json!({
        "type": "object", "description": "A secret that is sealed to a P-256 key (RFC 9180).",
        "properties": {
            "enc": with_keyword(base64(65), "minLength", json!(88)),
            "ciphertext": with_keyword(base64(SECRET_MAX + 16), "minLength", json!(24)),
        },
        "required": ["enc", "ciphertext"], "additionalProperties": false,
    }),
    FeatureName => text("Something an agent can do, such as a kind of order.", "^[a-z][a-z0-9-]*$", 32),
    LogPosition => text("The position in a log where a response ended.", "^[A-Za-z0-9=;]+$", 256),
    TaskId => text("One approved installation.", UUID, 36),
    BootId => text("One boot of a machine.", UUID, 36),
    Fingerprint => text("The SHA-256 of a public key's DER.", HEX_32, 64),
    Digest => text("A SHA-256 value.", HEX_32, 64),
    OrderId => text("An order's id: the SHA-256 of its text.", HEX_32, 64),
    ChallengeId => text(
        "A challenge's id: a version 7 UUID.",
        "^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$",
        36,
    ),
    Nonce => text("32 bytes.", "^[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=$", 44),
    VerificationCode => {
        text("A short code for people to compare and type: 12 hex digits.", "^[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}$", 14)
    },
    UnixTime => {
        let time = text(
            "A time in UTC, in whole seconds (RFC 3339).",
            "^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}Z$",
            20,
        );
        with_keyword(time, "format", json!("date-time"))
    },
    Hostname => excluding(
        text(
            "A node's name: one lower-case DNS label that begins with a letter.",
            "^[a-z](?:[a-z0-9-]{0,61}[a-z0-9])?$",
            63,
        ),
        json!({"anyOf": [{"const": "localhost"}, {"pattern": "^xn--"}]}),
    ),
    OwnerName => text("The name of a member of the roster.", "^[a-z][a-z0-9_.-]{0,31}$", 32),
    DiskId => excluding(
        text("A disk, as the machine reported it.", "^[A-Za-z0-9._:+/-]{1,256}$", 256),
        json!({"pattern": "\\.\\."}),
    ),
    DevicePath => excluding(
        text("Where the installer finds a disk.", "^/dev/[A-Za-z0-9._:+/-]{1,123}$", 128),
        json!({"pattern": "\\.\\."}),
    ),
    InterfaceName => text("A network interface, as the kernel names it.", "^[!-.0-~]{1,15}$", 15),
    MacAddress => text("A hardware address.", "^[0-9a-f]{2}(?::[0-9a-f]{2}){5}$", 17),
    CudaVersion => text("A version of CUDA.", "^[0-9]{1,2}\\.[0-9]{1,2}$", 5),
    GpuUuid => text("One GPU, as its driver names it.", "^GPU-[A-Za-z0-9-]{1,60}$", 64),
    AuditAction as "Act" => json!({
        "type": "string", "description": "Something that happened or was done. A closed list.",
        "enum": AuditAction::ALL.iter().map(|act| act.audit_name()).collect::<Vec<_>>(),
    }),
    SignedRoster => {
        let mut schema = signed_payload_schema("The roster, signed by a worker listed in the bundle.", SIGNED_PAYLOAD_MAX);
        let about = json!("People's rules as JSON. The payload's policy has the start of their SHA-256 in a key.");
        if let Some(Value::Object(properties)) = schema.get_mut("properties") {
            properties.insert("rules".to_owned(), with_keyword(base64(crate::base::limits::RULES_MAX), "description", about));
        }
        schema
    },
    SignedFreshness => described_subschema::<SignedPayload>(generator, "The worker time, signed by a worker listed in the bundle."),
    SignedBundle => described_subschema::<SignedPayload>(generator, "The bundle, signed by the fleet's root."),
    HardwareInventory => described_subschema::<InventoryFields>(generator, "The hardware that a machine reports."),
    OrderSignature => order_signature_schema(generator),
    CredentialId => {
        let id = with_keyword(base64(CREDENTIAL_ID_MAX), "minLength", json!(4));
        with_keyword(id, "description", json!("The raw id by which a browser finds a passkey."))
    },
    Script => {
        let script = with_keyword(base64(SCRIPT_MAX), "minLength", json!(4));
        with_keyword(script, "description", json!("A script: 1 to 16,384 bytes of UTF-8 without NUL."))
    },
    SignedPayload => signed_payload_schema("A payload and an ASN.1 DER signature, not checked yet.", SIGNED_PAYLOAD_MAX),
    SignedRegister => described_subschema::<SignedPayload>(generator, "The register's head, signed by a worker listed in the bundle."),
}

impl<const MIN: usize, const MAX: usize> JsonSchema for Text<MIN, MAX> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Text{MIN}To{MAX}").into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "string", "minLength": MIN, "maxLength": MAX, "pattern": PRINTABLE})
    }
}

impl<const MAX: usize> JsonSchema for Base64<MAX> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Base64Of{MAX}").into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        Schema::try_from(base64(MAX)).unwrap_or_else(|_| unreachable!("a schema is an object"))
    }
}

impl<T: JsonSchema, const MAX: usize> JsonSchema for List<T, MAX> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("ListOf{MAX}{}", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "array", "maxItems": MAX, "items": generator.subschema_for::<T>()})
    }
}

/// A string of at most `most` characters that matches `pattern`.
#[must_use]
pub fn text(description: &str, pattern: &str, most: usize) -> Value {
    json!({"type": "string", "description": description, "pattern": pattern, "maxLength": most})
}

/// At most `most` bytes in base64.
#[must_use]
pub fn base64(most: usize) -> Value {
    json!({"type": "string", "contentEncoding": "base64", "maxLength": most.div_ceil(3) * 4, "pattern": BASE64})
}

fn with_keyword(mut schema: Value, keyword: &str, value: Value) -> Value {
    if let Some(keywords) = schema.as_object_mut() {
        keywords.insert(keyword.to_owned(), value);
    }
    schema
}

fn excluding(schema: Value, not: Value) -> Value {
    with_keyword(schema, "not", not)
}

fn described_subschema<T: JsonSchema>(generator: &mut SchemaGenerator, description: &str) -> Value {
    with_keyword(generator.subschema_for::<T>().to_value(), "description", json!(description))
}

fn signed_payload_schema(description: &str, most: usize) -> Value {
    json!({
        "type": "object", "description": description, "additionalProperties": false, "required": ["payload", "signature"],
        "properties": {"payload": base64(most), "signature": base64(SIGNATURE_DER_MAX)},
    })
}

/// The schema of an order's signature, in either form.
fn order_signature_schema(generator: &mut SchemaGenerator) -> Value {
    let (owner, key) = (generator.subschema_for::<OwnerId>(), generator.subschema_for::<Fingerprint>());
    let of = |name: &str, form: Value| {
        json!({
            "type": "object", "additionalProperties": false, "required": ["owner", "key", name],
            "properties": {"owner": owner, "key": key, name: form},
        })
    };
    json!({
        "description": "One owner's signature on an order, made with an owner key or a passkey for orders.",
        "oneOf": [
            of("signature", text("P1363, 64 bytes in base64.", SIGNATURE, 88)),
            of("assertion", generator.subschema_for::<Assertion>().to_value()),
        ],
    })
}

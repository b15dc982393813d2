//! The schemas that `schemars` derives, narrowed to what our strict JSON carries and given their bounds.

use lucia_people::api::calls::PeopleCall;
use lucia_proto::base::code::ErrorBody;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::bounds::member_bound;

fn generator() -> SchemaGenerator {
    let settings =
        SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = "/components/schemas".into());
    settings.with_transform(RecursiveTransform(narrow_schema)).into_generator()
}

/// The names of the schemas of a call's body, if it has one, and of its answer.
pub(super) fn schema_names(call: PeopleCall) -> (Option<String>, String) {
    let name = |schema: Schema| Some(schema.get("$ref")?.as_str()?.rsplit('/').next()?.to_owned());
    let [takes, gives] = call.schemas(&mut generator()).map(name);
    (takes, gives.unwrap())
}

/// Every schema that a call refers to, by name.
pub(super) fn all() -> Map<String, Value> {
    let mut generator = generator();
    generator.subschema_for::<ErrorBody>();
    generator.subschema_for::<lucia_people::api::alerts::Notification>();
    for call in PeopleCall::ALL {
        call.schemas(&mut generator);
    }
    let mut all = generator.take_definitions(true);
    for (name, schema) in &mut all {
        for (key, member) in schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten() {
            let member = member.as_object_mut().unwrap();
            if let Some(Value::Object(bound)) = member_bound(name, key) {
                member.extend(bound);
            }
            if member.get("type") == Some(&json!("string")) {
                // Bytes are a list to the derive, and base64 on the wire.
                member.remove("items");
                let is_bounded = member.contains_key("maxLength") || member.contains_key("const");
                assert!(is_bounded, "{name}.{key} has no bound; add it to bounds.rs");
            }
        }
    }
    let address = json!({
        "type": "string", "description": "An address.", "maxLength": 45,
        "anyOf": [{"format": "ipv4"}, {"format": "ipv6"}],
    });
    all.insert("IpAddr".to_owned(), address);
    all
}

fn narrow_schema(schema: &mut Schema) {
    let Some(schema) = schema.as_object_mut() else { return };
    let mut whole = Value::Object(schema.clone());
    // An optional member is absent, never null.
    if whole["type"].get(1) == Some(&json!("null")) {
        schema["type"] = whole["type"][0].take();
    }
    if whole["anyOf"].get(1) == Some(&json!({"type": "null"})) {
        schema.remove("anyOf");
        schema.append(whole["anyOf"][0].as_object_mut().unwrap());
    }
    // Client generators make an enum of `enum`, but not of a `oneOf` of constants.
    let words: Option<Value> =
        whole["oneOf"].as_array().and_then(|all| all.iter().map(|one| one.get("const").cloned()).collect());
    if let Some(words) = words {
        schema.remove("oneOf");
        schema.extend([("type".to_owned(), json!("string")), ("enum".to_owned(), words)]);
    }
    if let Some(words) = whole["description"].as_str() {
        schema["description"] = json!(plain_text(words));
    }
    // These formats are schemars' own; a validator would ignore them.
    let (keyword, value) = match whole["format"].as_str() {
        // The largest integer that every JSON reader keeps exactly.
        Some("uint64") => ("maximum", json!(1_u64 << 53)),
        Some("uint32") => ("maximum", json!(u32::MAX)),
        Some("uint8") => ("maximum", json!(u8::MAX)),
        Some("double") => ("type", json!("number")),
        Some("ip") => {
            schema.remove("type");
            ("$ref", json!("#/components/schemas/IpAddr"))
        }
        _ => return,
    };
    schema.remove("format");
    schema.insert(keyword.to_owned(), value);
}

/// A doc comment on one line, without the brackets of its links.
pub(super) fn plain_text(text: &str) -> String {
    text.replace("[`", "`").replace("`]", "`").replace('\n', " ").trim().to_owned()
}

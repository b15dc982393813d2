//! Checks, member by member, that the description and the programs accept the same values.

use schemars::Schema;
use schemars::transform::{RecursiveTransform, Transform as _};
use serde_json::{Value, json as value};

use super::committed_description;
use super::samples::{self, Sample};
use super::validate::{validate_value, validator};

/// Collects the JSON pointer of every value in `value`.
fn collect_pointers(value: &Value, at: &str, found: &mut Vec<String>) {
    found.push(at.to_owned());
    match value {
        Value::Object(members) => {
            members.iter().for_each(|(key, inner)| collect_pointers(inner, &format!("{at}/{key}"), found))
        }
        Value::Array(items) => {
            items
                .iter()
                .enumerate()
                .for_each(|(number, inner)| collect_pointers(inner, &format!("{at}/{number}"), found));
        }
        _ => {}
    }
}

/// Returns the members of the schema that the value lacks.
fn missing_members(root: &Value, schema: &Value, value: &Value) -> Vec<String> {
    let mut lacking = Vec::new();
    if let Some(pointer) = schema["$ref"].as_str() {
        lacking.extend(missing_members(root, root.pointer(&pointer[1..]).unwrap(), value));
    }
    for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
        match value.get(name) {
            None => lacking.push(name.clone()),
            Some(member) => {
                lacking.extend(missing_members(root, inner, member).iter().map(|more| format!("{name}.{more}")))
            }
        }
    }
    if schema["items"].is_object() {
        let items = value.as_array().unwrap();
        if items.is_empty() {
            lacking.push("an item".to_owned());
        }
        // One item may be the complete one while the others are of other kinds.
        let best = items.iter().map(|item| missing_members(root, &schema["items"], item)).min_by_key(Vec::len);
        lacking.extend(best.unwrap_or_default());
    }
    lacking
}

#[test]
fn schemas_and_parsers_accept_the_same_values() {
    let root = committed_description();
    let mut checks = 0_u32;
    for Sample { name, value, read } in samples::all() {
        let schema = value!({"$ref": format!("#/components/schemas/{name}")});
        let validator = validator(&root, &schema).unwrap();
        assert_eq!(validate_value(&validator, &value), Ok(()), "{name}");
        assert_eq!(read(&value.to_string()).as_ref(), Some(&value), "{name}: it is not read whole");
        assert_eq!(
            missing_members(&root, &schema, &value),
            Vec::<String>::new(),
            "{name}: the sample has not every member"
        );
        let both = |changed: &Value| (validate_value(&validator, changed), read(&changed.to_string()).is_some());
        let mut found = Vec::new();
        collect_pointers(&value, "", &mut found);
        for place in found {
            let here = value.pointer(&place).unwrap();
            for key in here.as_object().into_iter().flat_map(|members| members.keys()) {
                let mut changed = value.clone();
                changed.pointer_mut(&place).unwrap().as_object_mut().unwrap().remove(key);
                let (judged, is_read) = both(&changed);
                assert_eq!(judged.is_ok(), is_read, "{name}{place} without {key}: {judged:?}");
                checks += 1;
            }
            if here.is_object() {
                let mut changed = value.clone();
                changed.pointer_mut(&place).unwrap()["unheardOf"] = value!(1);
                let (judged, is_read) = both(&changed);
                assert_eq!(judged.is_ok(), is_read, "{name}{place} with an unknown member");
            }
            // The description must never accept more than the programs do.
            for other in [
                value!(""),
                value!("\u{202e}"),
                value!("ZZ"),
                value!(-1),
                value!(1.5),
                value!(true),
                value!([]),
                value!({}),
            ] {
                let mut changed = value.clone();
                *changed.pointer_mut(&place).unwrap() = other.clone();
                let (judged, is_read) = both(&changed);
                assert!(is_read || judged.is_err(), "{name}{place} as {other}: the programs refuse it");
                checks += 1;
            }
        }
    }
    assert!(checks > 2000, "{checks}");
}

#[test]
fn schemas_are_valid_and_use_only_known_keywords() {
    const KEYWORDS: &str = "$ref additionalProperties anyOf const contentEncoding default description enum format items \
        maxItems maxLength maxProperties maximum minItems minLength minimum not oneOf pattern properties propertyNames required \
        type uniqueItems";
    let root = committed_description();
    let mut known = RecursiveTransform(|schema: &mut Schema| {
        for (keyword, _) in schema.as_object().into_iter().flatten() {
            assert!(KEYWORDS.split(' ').any(|known| known == keyword), "{keyword}");
        }
    });
    for (name, schema) in root["components"]["schemas"].as_object().unwrap() {
        assert_eq!(validator(&root, schema).err(), None, "{name}");
        known.transform(&mut schema.clone().try_into().unwrap());
    }
    for broken in [value!({"$ref": "#/nowhere"}), value!({"format": "unheard-of"}), value!({"maxItems": "many"})] {
        assert!(validator(&root, &broken).is_err(), "{broken}");
    }
    let address = validator(&root, &value!({"$ref": "#/components/schemas/IpAddr"})).unwrap();
    assert!(validate_value(&address, &value!("::1")).is_ok() && validate_value(&address, &value!("1.2.3")).is_err());
}

//! Validates values against the description with `jsonschema`. Used by the tests of this crate, and on every answer in
//! `tests/http`.

use jsonschema::{Draft, Validator};
use serde_json::Value;

/// Compiles `schema`, whose references point into the components of `root`. An unknown format is an error.
pub(crate) fn validator(root: &Value, schema: &Value) -> Result<Validator, String> {
    let mut schema = schema.clone();
    schema["components"]["schemas"] = root["components"]["schemas"].clone();
    let options = jsonschema::options()
        .with_draft(Draft::Draft202012)
        .should_validate_formats(true)
        .should_ignore_unknown_formats(false);
    options.build(&schema).map_err(|error| error.to_string())
}

/// Returns the first validation error of `value`, with its location.
pub(crate) fn validate_value(validator: &Validator, value: &Value) -> Result<(), String> {
    validator.validate(value).map_err(|error| format!("{}: {error}", error.instance_path()))
}

//! Details of a call's description that its row only implies.

use lucia_people::api::calls::{Access, PeopleCall, RequiredCredential};
use lucia_proto::base::code::Code;
use lucia_proto::calls::QueryParam;
use serde_json::{Value, json};

/// Returns the codes with which a call may be refused, for any caller.
pub(super) fn refusal_codes(call: PeopleCall) -> Vec<Code> {
    let mut codes = vec![
        Code::InvalidRequest,
        Code::NetworkNotAllowed,
        Code::NotFound,
        Code::RequestTimeout,
        Code::BodyTooLarge,
        Code::HeadersTooLarge,
        Code::Busy,
    ];
    if call.body_max() > 0 {
        codes.extend([Code::InvalidBody, Code::UnsupportedContent]);
    }
    match call.caller() {
        Access::Member(person) => {
            codes.extend([Code::ActorRequired, Code::ChallengeRefused, Code::TooManyRequests, Code::RoleRequired]);
            if let RequiredCredential::Key(_) = person.credential {
                codes.push(Code::OwnersSign);
            }
        }
        // The call does not exist on the socket, but its path may.
        Access::RateLimited => codes.push(Code::MethodNotAllowed),
        Access::Connector => codes.extend([Code::ActorRequired, Code::TooManyRequests]),
        Access::Public => {}
    }
    codes.extend(call.row().error_codes);
    codes
}

/// Returns the call's query parameters.
pub(super) fn query_parameters(call: PeopleCall) -> Vec<Value> {
    let number = |name: &str, words: &str, least: u64, most: u64, default: u64| {
        json!({
            "name": name, "in": "query", "required": false, "description": words,
            "schema": {"type": "integer", "minimum": least, "maximum": most, "default": default},
        })
    };
    let named = |words: &str, schema: &str| {
        json!({
            "name": "after", "in": "query", "required": false, "description": words,
            "schema": {"$ref": format!("#/components/schemas/{schema}")},
        })
    };
    let count = |limit: usize| u64::try_from(limit).unwrap();
    let of = |query: &QueryParam| match *query {
        QueryParam::AfterNumber if call == PeopleCall::Progress => {
            number("after", "The last version that the caller has seen.", 0, 1 << 53, 0)
        }
        QueryParam::Wait(most) if call == PeopleCall::Progress => {
            number("wait", "Seconds to wait for a different version.", 0, most, 0)
        }
        QueryParam::AfterNumber if call == PeopleCall::History => json!({
            "name": "after", "in": "query", "required": false, "description": "A Unix time; by default, 24 h ago.",
            "schema": {"type": "integer", "minimum": 0, "maximum": 1_u64 << 53},
        }),
        QueryParam::AfterNumber if call == PeopleCall::StackArchive || call.path().contains("/copy") => {
            number("after", "The number of bytes to skip.", 0, 1 << 53, 0)
        }
        QueryParam::AfterNumber => number("after", "Return only entries with a higher number.", 0, 1 << 53, 0),
        QueryParam::AfterName => named("Return only entries whose name sorts after this one.", "Hostname"),
        QueryParam::AfterCode => named("Return only entries older than the one with this code.", "VerificationCode"),
        QueryParam::Nonce => json!({
            "name": "nonce", "in": "query", "required": false, "description": "32 random bytes. Without them there is no answer.",
            "schema": {"$ref": "#/components/schemas/Digest"},
        }),
        QueryParam::Known => json!({
            "name": "known", "in": "query", "required": false, "description": "The SHA-256 of a register's content that the answer may leave out.",
            "schema": {"$ref": "#/components/schemas/Digest"},
        }),
        QueryParam::Text(name, most, meaning) => json!({
            "name": name, "in": "query", "required": false, "description": meaning, "schema": {"type": "string", "maxLength": most},
        }),
        QueryParam::Limit(most, without) if call.path().contains("/copy") => {
            number("limit", "The maximum number of bytes.", 1, count(most), count(without))
        }
        QueryParam::Limit(most, without) => {
            number("limit", "The maximum number of entries.", 1, count(most), count(without))
        }
        QueryParam::Wait(most) => number("wait", "Seconds to wait for the first entry.", 0, most, 0),
    };
    call.row().query.iter().map(of).collect()
}

//! Query strings: only the parameters in the call's row, each at most once.

use std::str::FromStr;
use std::time::Duration;

use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::digest::Digest;
use lucia_proto::calls::QueryParam;

use crate::refusal::Refusal;

/// Our numbers never exceed what JSON represents exactly.
const NUMBER_MAX: u64 = 1 << 53;

/// A parsed query string.
#[derive(Debug)]
pub(super) struct QueryParams<'a> {
    accepted: &'static [QueryParam],
    after: Option<&'a str>,
    pub(super) limit: usize,
    pub(super) wait: Duration,
    pub(super) nonce: Option<Nonce>,
    pub(super) known: Option<Digest>,
    /// Each text as `name=value`, still encoded.
    pub(super) texts: Vec<String>,
}

impl<'a> QueryParams<'a> {
    /// Parses `text` against the parameters that the row accepts.
    ///
    /// # Errors
    /// `invalid_onboarding_request` for an unknown, repeated or out-of-range parameter.
    pub(super) fn parse(accepted: &'static [QueryParam], text: &'a str) -> Result<Self, Refusal> {
        let without = accepted.iter().find_map(|query| match query {
            QueryParam::Limit(_, without) => Some(*without),
            QueryParam::AfterNumber
            | QueryParam::AfterName
            | QueryParam::AfterCode
            | QueryParam::Wait(_)
            | QueryParam::Nonce
            | QueryParam::Text(..)
            | QueryParam::Known => None,
        });
        let mut params = Self {
            accepted,
            after: None,
            limit: without.unwrap_or_default(),
            wait: Duration::ZERO,
            nonce: None,
            known: None,
            texts: Vec::new(),
        };
        let mut left = accepted.to_vec();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let found = pair.split_once('=').and_then(|(name, value)| {
                let at = left.iter().position(|query| query.name() == name)?;
                params.try_set_param(left.swap_remove(at), value)
            });
            found.ok_or_else(|| invalid_query_refusal(accepted))?;
        }
        Ok(params)
    }

    fn try_set_param(&mut self, param: QueryParam, value: &'a str) -> Option<()> {
        match param {
            QueryParam::AfterNumber => self.after = Some(parse_number_in_range(value, 0, NUMBER_MAX).map(|_| value)?),
            QueryParam::AfterName | QueryParam::AfterCode => self.after = Some(value),
            QueryParam::Limit(most, _) => {
                self.limit = usize::try_from(parse_number_in_range(value, 1, u64::try_from(most).ok()?)?).ok()?
            }
            QueryParam::Nonce => self.nonce = Some(Nonce::from_bytes(value.parse::<Digest>().ok()?.as_bytes())),
            QueryParam::Text(name, most, _) => {
                let pair = format!("{name}={value}");
                form_urlencoded::parse(pair.as_bytes()).find(|(_, text)| text.chars().count() <= most)?;
                self.texts.push(pair);
            }
            QueryParam::Known => self.known = Some(value.parse().ok()?),
            QueryParam::Wait(most) => self.wait = Duration::from_secs(parse_number_in_range(value, 0, most)?),
        }
        Some(())
    }

    /// Parses the `after` parameter.
    ///
    /// # Errors
    /// `invalid_onboarding_request` if it is malformed.
    pub(super) fn parse_after_cursor<T: FromStr>(&self) -> Result<Option<T>, Refusal> {
        self.after.map(|value| value.parse().map_err(|_| invalid_query_refusal(self.accepted))).transpose()
    }
}

/// Accepts only digits: no sign, no space.
fn parse_number_in_range(text: &str, min: u64, max: u64) -> Option<u64> {
    let plain = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| text.parse().ok()).flatten().filter(|number| (min..=max).contains(number))
}

fn invalid_query_refusal(accepted: &[QueryParam]) -> Refusal {
    let accepted: Vec<String> = accepted.iter().map(ToString::to_string).collect();
    let message = format!("the query may only contain {}, each at most once", accepted.join(", "));
    Refusal::invalid_input(message)
}

#[cfg(test)]
mod tests {
    use lucia_people::api::calls::PeopleCall;
    use lucia_proto::base::names::Hostname;

    use super::*;

    #[test]
    fn search_takes_its_longest_names_and_no_longer_text() {
        let is_taken = |query: String| QueryParams::parse(PeopleCall::Packages.row().query, &query).is_ok();
        assert!(is_taken(format!("name={}", vec!["%2B".repeat(128); 32].join("%2C"))));
        assert_eq!([200, 201].map(|length| is_taken(format!("below={}", "1".repeat(length)))), [true, false]);
    }

    #[test]
    fn nodes_query_accepts_after_and_limit() {
        let accepted = PeopleCall::Nodes.row().query;
        let name = |text: &str| text.parse::<Hostname>().unwrap();
        for (query, want) in [
            ("", Some((None, 1000))),
            ("after=web-1", Some((Some(name("web-1")), 1000))),
            ("limit=7&after=web-1", Some((Some(name("web-1")), 7))),
            ("limit=1000", Some((None, 1000))),
            ("limit=1001", None),
            ("limit=0", None),
            ("limit=+7", None),
            ("limit=", None),
            ("limit", None),
            ("limit=7&limit=7", None),
            ("after=", None),
            ("after=WEB", None),
            ("after=a&after=b", None),
            ("wait=1", None),
        ] {
            let params =
                QueryParams::parse(accepted, query).and_then(|params| Ok((params.parse_after_cursor()?, params.limit)));
            assert_eq!(params.ok(), want, "{query}");
        }
    }

    #[test]
    fn events_query_accepts_after_limit_and_wait() {
        let accepted = PeopleCall::Events.row().query;
        for (query, want) in [
            ("", Some((0, 100, 0))),
            ("after=7", Some((7, 100, 0))),
            ("wait=25&limit=500&after=0", Some((0, 500, 25))),
            ("wait=26", None),
            ("limit=0", None),
            ("limit=501", None),
            ("after=-1", None),
            ("after=", None),
            ("after", None),
            ("after=1&after=2", None),
            ("after=9007199254740992", Some((1 << 53, 100, 0))),
            ("after=9007199254740993", None),
            ("after=99999999999999999999", None),
            ("token=x", None),
            ("AFTER=1", None),
            ("after=%31", None),
        ] {
            let params = QueryParams::parse(accepted, query).and_then(|params| {
                Ok((params.parse_after_cursor::<u64>()?.unwrap_or(0), params.limit, params.wait.as_secs()))
            });
            assert_eq!(params.ok(), want, "{query}");
        }
        assert!(QueryParams::parse(PeopleCall::Audit.row().query, "wait=1").is_err());
    }
}

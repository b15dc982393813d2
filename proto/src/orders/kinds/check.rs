//! `check`: nodes watch a website, a port, a certificate or a script's result, or stop doing so.

use serde::{Deserialize, Serialize};

use super::exec::{Interpreter, Script, quote_script};
use super::script_inputs::ScriptInputs;
use crate::base::bounded::{List, OutOfBounds, Text, ensure};
use crate::base::ids::NodeId;
use crate::base::labels::Labels;
use crate::base::limits::{CHECK_EVERY_SECONDS, CHECK_TIMEOUT_SECONDS, SCRIPT_ARGUMENTS_MAX};
use crate::base::names::is_identifier;
use crate::base::order_kind::OrderKind;
use crate::base::text::is_printable;
use crate::checked_text;
use crate::orders::addresses::{CheckUrl, HostAndPort};
use crate::orders::body::{Actor, Flow, MisleadingText, OrderBody};
use crate::orders::state::{StateAction, StateChange, StateSubject};
use crate::owners::checks::CheckName;

checked_text! {
    /// The local account that a check's script runs as. It can be `root`.
    CheckUser, BadCheckUser, "an account name: a-z or _ first, then up to 31 of a-z, 0-9, _, . and -",
    |text| is_identifier(text, 32, "_", "_.-")
}

/// A GET request.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct HttpProbe {
    /// What is requested.
    pub url: CheckUrl,
    /// The status that is expected: 200 to 599. Any from 200 to 299 if absent.
    pub status: Option<u16>,
    /// What the body must contain.
    pub text: Option<Text<1, 256>>,
}

/// A script with the exit codes of a Nagios plugin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScriptProbe {
    /// What reads the script.
    pub interpreter: Interpreter,
    /// The script.
    pub script: Script,
    /// Whom it runs as.
    pub user: CheckUser,
    /// Its arguments, without NUL.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub arguments: List<String, SCRIPT_ARGUMENTS_MAX>,
}

impl ScriptProbe {
    fn inputs(&self) -> ScriptInputs {
        ScriptInputs { arguments: self.arguments.clone(), ..ScriptInputs::default() }
    }
}

/// What one run of a check does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "ProbeWire", into = "ProbeWire")]
pub enum CheckProbe {
    /// Requests a URL.
    Http(HttpProbe),
    /// Opens a TCP connection.
    Tcp(HostAndPort),
    /// Makes a TLS handshake.
    Cert(HostAndPort),
    /// Runs a script.
    Script(ScriptProbe),
}

/// The strict parser reads no enum that has content.
#[serde_with::skip_serializing_none]
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProbeWire {
    http: Option<HttpProbe>,
    tcp: Option<HostAndPort>,
    cert: Option<HostAndPort>,
    script: Option<ScriptProbe>,
}

impl TryFrom<ProbeWire> for CheckProbe {
    type Error = &'static str;
    fn try_from(ProbeWire { http, tcp, cert, script }: ProbeWire) -> Result<Self, Self::Error> {
        match (http, tcp, cert, script) {
            (Some(http), None, None, None) => Ok(Self::Http(http)),
            (None, Some(address), None, None) => Ok(Self::Tcp(address)),
            (None, None, Some(address), None) => Ok(Self::Cert(address)),
            (None, None, None, Some(script)) => Ok(Self::Script(script)),
            _ => Err("exactly one of http, tcp, cert and script"),
        }
    }
}

impl From<CheckProbe> for ProbeWire {
    fn from(probe: CheckProbe) -> Self {
        match probe {
            CheckProbe::Http(http) => Self { http: Some(http), ..Self::default() },
            CheckProbe::Tcp(address) => Self { tcp: Some(address), ..Self::default() },
            CheckProbe::Cert(address) => Self { cert: Some(address), ..Self::default() },
            CheckProbe::Script(script) => Self { script: Some(script), ..Self::default() },
        }
    }
}

impl CheckProbe {
    /// Returns whether it gets a server's certificate.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        match self {
            Self::Http(http) => http.url.parts().is_https,
            Self::Cert(_) => true,
            Self::Tcp(_) | Self::Script(_) => false,
        }
    }

    /// Viewers read this, so it quotes nothing of a script, and of a URL only its origin.
    #[must_use]
    pub fn summary(&self) -> String {
        match self {
            Self::Http(http) => http.url.origin(),
            Self::Tcp(address) => format!("port {address}"),
            Self::Cert(address) => format!("certificate of {address}"),
            Self::Script(ScriptProbe { interpreter, script, user, .. }) => {
                format!("{interpreter} script {:.8} as {user}", script.sha256().to_string())
            }
        }
    }

    fn describe(&self, lines: &mut Vec<String>) {
        match self {
            Self::Http(HttpProbe { url, status, text }) => {
                lines.extend(["Requests this URL, and follows no redirect:".to_owned(), format!("| {url}")]);
                let status = status.map_or_else(|| "200 to 299".to_owned(), |status| status.to_string());
                let more = if text.is_some() { ", and this text in the body:" } else { "" };
                lines.push(format!("Expects the status {status}{more}"));
                lines.extend(text.iter().map(|text| format!("| \"{}\"", crate::base::text::escape(text.as_str()))));
            }
            Self::Tcp(address) => lines.push(format!("Opens a TCP connection to {address}")),
            Self::Cert(address) => lines.push(format!("Verifies the TLS certificate of {address}")),
            Self::Script(probe @ ScriptProbe { interpreter, script, user, arguments: _ }) => {
                lines.push(format!("Runs this {interpreter} script:"));
                lines.extend(quote_script(script.as_str()));
                lines.push(format!("Script SHA-256 {}", script.sha256()));
                probe.inputs().describe(lines);
                lines.push(format!("The script runs as {user}. Viewers and alerts get the first line that it prints"));
            }
        }
    }
}

/// What a check does, where and how often.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct CheckPlan {
    /// What each run does.
    pub probe: CheckProbe,
    /// For a probe that uses TLS: a certificate that ends within this many days is a warning. 1 to 365.
    pub cert_days: Option<u16>,
    /// The time from one run's start to the next: 10 to 86,400.
    pub every_seconds: u32,
    /// How long a run may take: 1 to 60, and at most `every_seconds`.
    pub timeout_seconds: u32,
    /// If present, it covers the nodes that have all of these at the time of a run, and not those that its head names.
    pub labels: Option<Labels>,
}

impl CheckPlan {
    /// Returns whether it covers a node with these signed labels. `named` has the sorted nodes of its head.
    #[must_use]
    pub fn covers(&self, named: &[NodeId], node: &NodeId, labels: &Labels) -> bool {
        self.labels.as_ref().map_or_else(|| named.binary_search(node).is_ok(), |wanted| labels.includes(wanted))
    }

    fn check(&self) -> Result<(), OutOfBounds> {
        let Self { probe, cert_days, every_seconds, timeout_seconds, labels: _ } = self;
        ensure(CHECK_EVERY_SECONDS.contains(every_seconds), "everySeconds", "10 to 86400")?;
        let is_short = CHECK_TIMEOUT_SECONDS.contains(timeout_seconds) && timeout_seconds <= every_seconds;
        ensure(is_short, "timeoutSeconds", "1 to 60, and at most everySeconds")?;
        let is_valid = |days| (1..=365).contains(&days) && probe.uses_tls();
        ensure(cert_days.is_none_or(is_valid), "certDays", "1 to 365, and only with TLS")?;
        match probe {
            CheckProbe::Http(http) => {
                ensure(http.status.is_none_or(|status| (200..=599).contains(&status)), "status", "200 to 599")?;
                ensure(http.text.as_ref().is_none_or(|text| is_printable(text.as_str())), "text", "printable")
            }
            CheckProbe::Script(script) => script.inputs().check(),
            CheckProbe::Tcp(_) | CheckProbe::Cert(_) => Ok(()),
        }
    }
}

/// Body of `check`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckOrder {
    /// The check. The order replaces any earlier one of this name, in the whole fleet.
    pub name: CheckName,
    /// What it does from now on. If absent, the check is removed.
    pub plan: Option<Box<CheckPlan>>,
}

impl CheckOrder {
    /// Returns its script, if it has one.
    #[must_use]
    pub fn script(&self) -> Option<&ScriptProbe> {
        if let CheckProbe::Script(script) = &self.plan.as_ref()?.probe { Some(script) } else { None }
    }

    /// Returns whether it has a script or a URL, either of which may hold secrets.
    #[must_use]
    pub fn may_hold_secrets(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| matches!(plan.probe, CheckProbe::Http(_) | CheckProbe::Script(_)))
    }
}

impl OrderBody for CheckOrder {
    const TITLE: &'static str = "Change a check";
    const FLOW: Flow = Flow::State;
    const ACTORS: &'static [Actor] = &[Actor::Node, Actor::Worker];
    /// With a script, the rule of `exec` applies too.
    const GIVES_ROOT: bool = false;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::Check);

    fn check_head(&self, _: &[NodeId], subject: Option<&str>) -> Result<(), OutOfBounds> {
        ensure(subject.is_none(), "subject", "absent")?;
        self.plan.as_deref().map_or(Ok(()), CheckPlan::check)
    }

    fn check_before_signing(&self) -> Result<(), MisleadingText> {
        self.script().map_or(Ok(()), |probe| probe.interpreter.check_reads_as_shown(probe.script.as_str()))
    }

    fn rule_subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    fn describe(&self, lines: &mut Vec<String>) {
        let name = &self.name;
        let Some(CheckPlan { probe, cert_days, every_seconds, timeout_seconds, labels }) = self.plan.as_deref() else {
            return lines.push(format!("Removes the check {name} from every node"));
        };
        // The probe first, so that a long script cannot push the rest off the screen.
        probe.describe(lines);
        lines.extend(cert_days.map(|days| format!("Warns if the certificate ends within {days} days")));
        lines.push(format!(
            "Nodes repeat this as the check {name}, every {every_seconds} s and sooner after a failure, for at most \
             {timeout_seconds} s each time. It replaces any check of that name"
        ));
        lines.extend(labels.as_ref().map(|labels| match labels.to_string().as_str() {
            "" => "It covers EVERY node of the fleet, also those that join later".to_owned(),
            labels => format!("It covers the nodes that have the label {labels}, also those that get it later"),
        }));
    }

    fn summary(&self) -> String {
        let what = self.plan.as_ref().map_or_else(|| "remove".to_owned(), |plan| plan.probe.summary());
        format!("{}: {what}", self.name)
    }

    fn state_change(&self) -> Option<StateChange> {
        let action = match self.plan {
            Some(_) => StateAction::Set { label: self.name.as_str().parse().ok()?, expires_at: None },
            None => StateAction::Revoke { whole_fleet: true },
        };
        Some(StateChange { subject: StateSubject { name: self.name.as_str().parse().ok()?, scope: None }, action })
    }

    fn included_kinds(&self) -> Vec<OrderKind> {
        Vec::from_iter(self.script().map(|_| OrderKind::Exec))
    }

    fn is_revocation(&self) -> bool {
        self.plan.is_none()
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        use crate::orders::body::OrderSample;

        let (url, text) = (OrderSample::text("https://127.0.0.1:8443/health?full"), Some(OrderSample::text("ready")));
        let probe = CheckProbe::Http(HttpProbe { url, status: Some(200), text });
        let plan = CheckPlan { probe, cert_days: Some(14), every_seconds: 60, timeout_seconds: 10, labels: None };
        Self { name: OrderSample::text("shop"), plan: Some(Box::new(plan)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::json;

    fn parse(probe: &str, more: &str) -> CheckOrder {
        let text = format!(r#"{{"name":"a","plan":{{"probe":{probe},"everySeconds":30,{more}}}}}"#);
        json::from_str(&text, 4096, 8).unwrap()
    }

    #[test]
    fn each_probe_is_described_in_full_and_summarized_without_secrets() {
        let script =
            r#"{"script":{"interpreter":"sh","script":"ZWNobyBzM2NyZXQK","user":"mq","arguments":["s3cret"]}}"#;
        let mut lines = Vec::new();
        for order in [
            parse(r#"{"http":{"url":"http://me:s3cret@a/s3cret?s3cret"}}"#, r#""timeoutSeconds":5,"labels":{}"#),
            parse(r#"{"tcp":"db:5432"}"#, r#""timeoutSeconds":5,"labels":{"role":"mq"}"#),
            parse(r#"{"cert":"mail:993"}"#, r#""timeoutSeconds":30,"certDays":21"#),
            parse(script, r#""timeoutSeconds":5"#),
            CheckOrder { name: "a".parse().unwrap(), plan: None },
        ] {
            order.check_head(&[], None).unwrap();
            assert!(!order.summary().contains("s3cret"));
            let first = lines.len();
            order.describe(&mut lines);
            assert_eq!(order.may_hold_secrets(), lines[first..].concat().contains("s3cret"));
            lines.push(String::new());
        }
        expect_test::expect_file!["check-words.txt"].assert_eq(&lines.join("\n"));
    }

    #[test]
    fn plan_must_be_in_bounds() {
        for (probe, more, field) in [
            (r#"{"tcp":"a:1"}"#, r#""timeoutSeconds":31"#, "timeoutSeconds"),
            (r#"{"tcp":"a:1"}"#, r#""timeoutSeconds":0"#, "timeoutSeconds"),
            (r#"{"cert":"a:1"}"#, r#""timeoutSeconds":1,"certDays":0"#, "certDays"),
            (r#"{"http":{"url":"http://a"}}"#, r#""timeoutSeconds":1,"certDays":1"#, "certDays"),
            (r#"{"http":{"url":"http://a","status":600}}"#, r#""timeoutSeconds":1"#, "status"),
        ] {
            assert_eq!(parse(probe, more).check_head(&[], None).unwrap_err().field, field);
        }
        let mut order = parse(r#"{"tcp":"a:1"}"#, r#""timeoutSeconds":1"#);
        order.plan.as_mut().unwrap().every_seconds = 9;
        assert_eq!(order.check_head(&[], None).unwrap_err().field, "everySeconds");
    }
}

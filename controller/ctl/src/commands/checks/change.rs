//! Signs the orders about a check, and waits until the worker's own answer shows them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::{ArgGroup, Args};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::checks::{CheckLine, CheckStage, ChecksView};
use lucia_proto::base::bounded::Text;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::limits::{
    CHECK_EVERY_SECONDS, CHECK_TIMEOUT_SECONDS, CHECKS_MAX, ORDER_NODES_MAX, SCRIPT_ARGUMENTS_MAX, SCRIPT_MAX,
};
use lucia_proto::base::text::parse_duration;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::addresses::{BadCheckUrl, HostAndPort};
use lucia_proto::orders::{
    BadScript, Body, CheckOrder, CheckPlan, CheckProbe, CheckUser, HttpProbe, Interpreter, OrderKind, Script,
    ScriptProbe,
};
use lucia_proto::owners::checks::{CheckName, CheckVersion};
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::register::RegisteredNode;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::client::{Client, OwnerIdentity};
use crate::commands::scripts::{choose_interpreter, parse_interpreter, read_script};
use crate::orders::follow::NOT_DONE;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::orders::schedule::{DELIVERY_WAIT, draft_for_nodes, next_issue_time, wait_for_worker};
use crate::orders::sign::{self, SignError};
use crate::orders::state_orders::{self, KnownOrder};
use crate::orders::worker_time;
use crate::problem::{FAILED, Failure, NOT_FOUND, USAGE, problems};
use crate::select::filter::LabelConditions;
use crate::select::{NodeChoice, SelectionError};
use crate::session::Session;
use crate::trust::verified::Trust;
use crate::trust::{self, POLL_GAP};

const DEFAULT_CERT_DAYS: u16 = 14;
/// The options that choose a kind of check that needs no script.
const NETWORK: [&str; 3] = ["http", "tcp", "cert"];

problems! {
    /// Why a check was not signed, or is not confirmed.
    pub(super) enum CheckChangeError {
        Unknown(name: CheckName) = "not_found", NOT_FOUND, ["there is no check {name}"], ["see luciactl checks"];
        Unequal = "", USAGE, ["--label: a check takes only KEY=VALUE, and each key once"], ["give its nodes a label of their own, and choose that"];
        InvalidUrl(why: BadCheckUrl) = "", USAGE, ["--http: expected {why}"], ["write / as %2F, ? as %3F and @ as %40, and a name that is not ASCII in its xn-- form"];
        NoCertificate = "", USAGE, ["--cert-days needs --cert, or a URL with https://"];
        LongTimeout = "", USAGE, ["--timeout is longer than --every"];
        TooManyArguments = "", USAGE, ["a script takes at most {SCRIPT_ARGUMENTS_MAX} arguments"], ["put the list into the script"];
        InvalidScript(why: BadScript) = "script_invalid", USAGE, ["{why}"];
        TooMany = "registry_full", FAILED, ["the fleet has {CHECKS_MAX} checks, which is the limit"], ["see luciactl checks, and remove some"];
        Lacking(name: CheckName) = "not_done", NOT_DONE, ["the check {name} is in force, but does not run on all its nodes"],
            ["a node that is off gets it when it is back; see luciactl checks show {name}"];
        Unconfirmed(name: CheckName, code: VerificationCode) = "not_confirmed", NOT_DONE,
            ["order {code} is signed, but the worker has not confirmed it, so check {name} may still be as it was"],
            ["See luciactl orders result {code}, and on the worker's host: lucia-enrollment-worker status"];
    }
}

/// Add a check, or replace the one of that name.
///
/// It ends once the nodes have reported their first results. It exits with 2 if a node does not run the check, and with 0
/// whatever the results are.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl checks add shop --on web-1 --http https://shop.example.org/health --cert-days 14
  luciactl checks add db --on web-1,web-2 --tcp db-1.example.org:5432
  luciactl checks add imap --on web-1 --cert mail.example.org:993 --every 6h
  luciactl checks add queue --label role=mq --script depth.sh --every 1m -- orders 500
  luciactl checks add load --on db-1 -c '/usr/lib/nagios/plugins/check_load -w 8 -c 16'")]
#[command(group(ArgGroup::new("where").required(true)), group(ArgGroup::new("what").required(true)))]
pub(super) struct AddCheckArgs {
    /// The check's name, for the whole fleet.
    name: CheckName,
    /// The nodes that run it, separated by commas or spaces.
    #[arg(long, value_name = "NODE", value_delimiter = ',', num_args = 1.., group = "where")]
    on: Vec<String>,
    /// Run it on the nodes that have this label, also those that get it later. Several must all match.
    #[arg(long, value_name = "KEY=VALUE", group = "where")]
    label: Vec<LabelConditions>,
    /// Request this URL. A redirect is not followed.
    #[arg(long, value_name = "URL", group = "what")]
    // Parsed later, because clap would repeat a wrong one with its password.
    http: Option<String>,
    /// The status that the URL must answer with [default: 200 to 299].
    #[arg(long, value_name = "STATUS", value_parser = clap::value_parser!(u16).range(200..=599), conflicts_with_all = ["tcp", "cert", "script", "command"])]
    status: Option<u16>,
    /// A text that the first 1 MiB of the answer's body must contain.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["tcp", "cert", "script", "command"])]
    text: Option<Text<1, 256>>,
    /// Open a TCP connection.
    #[arg(long, value_name = "HOST:PORT", group = "what")]
    tcp: Option<HostAndPort>,
    /// Verify this server's TLS certificate, with the CAs that the node trusts.
    #[arg(long, value_name = "HOST:PORT", group = "what")]
    cert: Option<HostAndPort>,
    /// Warn if the certificate ends within this many days [default: 14 with --cert].
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u16).range(1..=365))]
    cert_days: Option<u16>,
    /// Run this script of up to 16 KiB. It exits with 0 for ok, 1 for warning, 2 for critical and 3 for unknown.
    #[arg(long, value_name = "FILE", group = "what")]
    script: Option<PathBuf>,
    /// Run this command as the script, for example a Nagios plugin.
    #[arg(long, short, group = "what")]
    command: Option<String>,
    /// sh, bash or python3. The default comes from the script's #! line, or is sh.
    #[arg(long, value_name = "PROGRAM", value_parser = parse_interpreter, conflicts_with_all = NETWORK)]
    interpreter: Option<Interpreter>,
    /// The local account that the script runs as.
    #[arg(long, value_name = "ACCOUNT", default_value = "nobody", conflicts_with_all = NETWORK)]
    user: CheckUser,
    /// How often it runs, from 10s to 24h.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_every)]
    every: u32,
    /// How long one run may take, from 1s to 1m.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_timeout)]
    timeout: u32,
    /// Sign without asking.
    #[arg(long)]
    yes: bool,
    /// The script's arguments, which reach it as they are.
    #[arg(last = true, conflicts_with_all = NETWORK)]
    arguments: Vec<String>,
}

fn parse_seconds(text: &str, range: RangeInclusive<u32>) -> Option<u32> {
    text.parse()
        .ok()
        .or_else(|| parse_duration(text)?.as_secs().try_into().ok())
        .filter(|seconds| range.contains(seconds))
}

fn parse_every(text: &str) -> Result<u32, &'static str> {
    parse_seconds(text, CHECK_EVERY_SECONDS).ok_or("expected 10s to 24h, for example 30s or 5m")
}

fn parse_timeout(text: &str) -> Result<u32, &'static str> {
    parse_seconds(text, CHECK_TIMEOUT_SECONDS).ok_or("expected 1s to 1m, for example 30s")
}

impl AddCheckArgs {
    fn node_choice(&self) -> NodeChoice {
        NodeChoice { node: self.on.clone(), label: self.label.clone(), ..NodeChoice::default() }
    }

    fn script_probe(&self) -> Result<ScriptProbe, Failure> {
        if self.arguments.len() > SCRIPT_ARGUMENTS_MAX {
            return Err(CheckChangeError::TooManyArguments.into());
        }
        let text = match &self.script {
            Some(file) => read_script(file, SCRIPT_MAX)?,
            None => self.command.clone().unwrap_or_default(),
        };
        Ok(ScriptProbe {
            interpreter: choose_interpreter(&text, self.interpreter)?,
            script: Script::new(text.as_bytes()).map_err(CheckChangeError::InvalidScript)?,
            user: self.user.clone(),
            arguments: self.arguments.iter().cloned().collect(),
        })
    }

    fn plan(&self) -> Result<CheckPlan, Failure> {
        let probe = match (&self.http, &self.tcp, &self.cert) {
            (Some(url), ..) => {
                let url = url.parse().map_err(CheckChangeError::InvalidUrl)?;
                CheckProbe::Http(HttpProbe { url, status: self.status, text: self.text.clone() })
            }
            (_, Some(address), _) => CheckProbe::Tcp(address.clone()),
            (.., Some(address)) => CheckProbe::Cert(address.clone()),
            (None, None, None) => CheckProbe::Script(self.script_probe()?),
        };
        let cert_days = self.cert_days.or_else(|| self.cert.as_ref().map(|_| DEFAULT_CERT_DAYS));
        let labels =
            (!self.label.is_empty()).then(|| self.node_choice().plain_labels().ok_or(CheckChangeError::Unequal));
        let labels: Option<Labels> = labels.transpose()?;
        if cert_days.is_some() && !probe.uses_tls() {
            Err(CheckChangeError::NoCertificate.into())
        } else if self.timeout > self.every {
            Err(CheckChangeError::LongTimeout.into())
        } else {
            Ok(CheckPlan { probe, cert_days, every_seconds: self.every, timeout_seconds: self.timeout, labels })
        }
    }
}

/// What `--json` prints.
#[derive(Serialize)]
struct CheckReceipt {
    name: CheckName,
    code: VerificationCode,
    /// Whether the worker has confirmed the order. If not, it needs a second owner.
    confirmed: bool,
    /// The check, as `checks show` prints it.
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<CheckLine>,
}

impl CheckReceipt {
    fn describe(&self, done: &str) -> String {
        let Self { name, code, confirmed, .. } = self;
        match confirmed {
            true => format!("The check {name} {done}\n"),
            false => format!("Signed order {code}. To see whether it is in force: luciactl checks\n"),
        }
    }
}

pub(super) async fn add(
    session: &Session,
    args: &AddCheckArgs,
    format_nodes: fn(&CheckLine) -> String,
) -> Result<(), Failure> {
    let order = CheckOrder { name: args.name.clone(), plan: Some(Box::new(args.plan()?)) };
    let (client, me, name) = (&session.client, session.require_owner("adding a check")?, &args.name);
    let kinds = Vec::from_iter(Body::Check(order.clone()).governing_kinds());
    let trust = trust::require_signing_permission(client, me, &kinds).await?;
    let warning = match trust.checks().map(|recorded| (recorded.contains_key(name), recorded.len())) {
        Some((true, _)) => {
            format!("There is a check {name} already. This replaces it, also on nodes that are not chosen now.")
        }
        Some((false, CHECKS_MAX..)) => return Err(CheckChangeError::TooMany.into()),
        Some((false, _)) | None => String::new(),
    };
    let mut options = JobOptions::default();
    (options.nodes, options.yes) = (args.node_choice(), args.yes);
    let targets = JobTargets::choose(session, me, &options, OrderKind::Check).await?;
    let date = next_issue_time(client, me, OrderKind::Check, name.as_str()).await?;
    let change = CheckUpdate { order, nodes: targets.ids(), date, warning: &warning, assume_yes: args.yes };
    let (mut receipt, codes) = change.sign_and_confirm(session, me).await?;
    if receipt.confirmed {
        receipt.check = wait_for_results(client, &codes).await;
    }
    let results = receipt.check.as_ref().map(format_nodes).unwrap_or_default();
    let done = format!("is in force. To see it: luciactl checks show {name}");
    session.out.print(&receipt, || receipt.describe(&done) + &results)?;
    let mut nodes = receipt.check.iter().flat_map(|line| line.nodes.first.iter());
    if nodes.any(|node| matches!(node.stage, CheckStage::Offline | CheckStage::Lacking)) {
        return Err(CheckChangeError::Lacking(name.clone()).into());
    }
    Ok(())
}

/// Returns the line of these orders' check once no node is still starting it, or after some seconds.
async fn wait_for_results(client: &Client, codes: &[VerificationCode]) -> Option<CheckLine> {
    let deadline = Instant::now() + DELIVERY_WAIT;
    loop {
        let view: ChecksView = client.call(PeopleCall::Checks, &"").await.ok()?;
        let line = view.checks.iter().find(|line| codes.contains(&line.code))?;
        if line.nodes.first.iter().all(|node| node.stage != CheckStage::Starting) || Instant::now() > deadline {
            return Some(line.clone());
        }
        sleep(POLL_GAP).await;
    }
}

/// Works without the worker, and without the check's order, since it only takes something away.
pub(super) async fn remove(session: &Session, name: CheckName, assume_yes: bool) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.require_owner("removing a check")?);
    let now = worker_time::date_order(client, me, true).await?;
    me.stop_using_session().await;
    let (trust, mut known) = (trust::fetch(client, me).await?, state_orders::fetch_and_resend(client, me).await?);
    known.retain(|order| matches!(&order.body, Body::Check(check) if check.name == name));
    // After a restore of the worker, only the controller may still list it, and a colleague may not read its order.
    let listed = client.call::<ChecksView>(PeopleCall::Checks, &"").await;
    let is_listed = listed.is_ok_and(|view| view.checks.iter().any(|line| line.name == name));
    if !is_listed && known.is_empty() && trust.checks().is_none_or(|recorded| !recorded.contains_key(&name)) {
        return Err(CheckChangeError::Unknown(name).into());
    }
    let sets = || known.iter().filter(|order| !order.body.is_revocation());
    // A clock that is behind must not date it before the check.
    let date = sets().filter(|order| order.is_verified).map(|order| order.head.issued_at).fold(now, UnixTime::max);
    let last = sets().map(|order| order.head.issued_at).max();
    let is_last = |order: &&KnownOrder| Some(order.head.issued_at) == last;
    let mut nodes =
        BTreeSet::from_iter(sets().filter(is_last).flat_map(|order| order.head.nodes.clone()).take(ORDER_NODES_MAX));
    if nodes.is_empty() {
        // An order must name a node, although this one applies to all.
        nodes.extend(trust.register().ok().and_then(|register| register.nodes.first().map(RegisteredNode::id)));
    }
    let change = CheckUpdate { order: CheckOrder { name, plan: None }, nodes: &nodes, date, warning: "", assume_yes };
    let (receipt, _) = change.sign_and_confirm(session, me).await?;
    session.out.print(&receipt, || receipt.describe("is removed."))
}

/// An order about a check that is ready to be drafted.
struct CheckUpdate<'a> {
    order: CheckOrder,
    nodes: &'a BTreeSet<NodeId>,
    date: UnixTime,
    /// Goes above the question.
    warning: &'a str,
    assume_yes: bool,
}

impl CheckUpdate<'_> {
    /// Shows the orders, asks, signs them, and waits for the worker. Also returns the codes of all of them.
    async fn sign_and_confirm(
        self,
        session: &Session,
        me: &OwnerIdentity,
    ) -> Result<(CheckReceipt, Vec<VerificationCode>), Failure> {
        let (name, body) = (self.order.name.clone(), Body::Check(self.order));
        let drafts = draft_for_nodes(me, &body, self.nodes, self.date)?;
        let parsed =
            drafts.iter().map(|draft| draft.parse()).collect::<Result<Vec<_>, _>>().map_err(SignError::Draft)?;
        let first = parsed.first().ok_or(SelectionError::NoNodes)?;
        sign::show_and_confirm(session, me, &drafts, self.warning, self.assume_yes).await?;
        sign::submit_and_sign_all(&session.client, me, &drafts).await?;

        let version = (!body.is_revocation()).then(|| CheckVersion::of(first.head().body_sha256, self.date));
        let is_shown = |trust: &Trust| trust.checks().is_some_and(|recorded| recorded.get(&name) == version.as_ref());
        let (code, confirmed) = (first.verification_code(), !sign::needs_two_owners(me, &body));
        if confirmed && !wait_for_worker(&session.client, me, is_shown).await {
            return Err(CheckChangeError::Unconfirmed(name, code).into());
        }
        let codes = parsed.iter().map(|order| order.verification_code()).collect();
        Ok((CheckReceipt { name, code, confirmed, check: None }, codes))
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    fn plan(line: &str) -> Option<String> {
        let words = ["add", "shop"].into_iter().chain(line.split(' '));
        let matches = AddCheckArgs::augment_args(clap::Command::new("add")).try_get_matches_from(words).ok()?;
        serde_json::to_string(&AddCheckArgs::from_arg_matches(&matches).ok()?.plan().ok()?).ok()
    }

    #[test]
    fn options_become_the_signed_plan() {
        for (line, expected) in [
            (
                "--on a b --http https://a/x --status 204 --text up --cert-days 7",
                r#"{"probe":{"http":{"url":"https://a/x","status":204,"text":"up"}},"certDays":7,"everySeconds":60,"timeoutSeconds":10}"#,
            ),
            ("--on a --tcp a:1 --every 10s", r#"{"probe":{"tcp":"a:1"},"everySeconds":10,"timeoutSeconds":10}"#),
            (
                "--on a --cert a:1 --timeout 5",
                r#"{"probe":{"cert":"a:1"},"certDays":14,"everySeconds":60,"timeoutSeconds":5}"#,
            ),
            (
                "--label role=mq --label env=a -c true -- -w 5",
                r#"{"probe":{"script":{"interpreter":"sh","script":"dHJ1ZQ==","user":"nobody","arguments":["-w","5"]}},"everySeconds":60,"timeoutSeconds":10,"labels":{"env":"a","role":"mq"}}"#,
            ),
        ] {
            assert_eq!(plan(line).as_deref(), Some(expected));
        }
    }

    #[test]
    fn option_that_would_have_no_effect_is_refused() {
        for line in [
            "--on a",
            "--tcp a:1",
            "--on a --label a=b --tcp a:1",
            "--label a!=b --tcp a:1",
            "--on a --tcp a:1 --cert a:1",
            "--on a --tcp a:1 --status 200",
            "--on a -c true --text up",
            "--on a --tcp a:1 --user root",
            "--on a --tcp a:1 -- more",
            "--on a --http http://a --cert-days 7",
            "--on a --tcp a:1 --every 9s",
            "--on a --tcp a:1 --every 10s --timeout 11s",
        ] {
            assert_eq!(plan(line), None, "{line}");
        }
    }
}

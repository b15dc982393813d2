//! `join-token`: secrets that let a server join with no approval. They are made here, and only their public half is sent.

mod cloud_init;
mod plain;
mod token_file;

use std::io::Read as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use lucia_daemon::clock::now;
use lucia_daemon::random;
use lucia_daemon::text_file;
use lucia_people::api::announcements::PlainTokenView;
use lucia_people::api::join_tokens::{RefusedJoin, Unprovisioned, sort_for_display};
use lucia_people::api::labels::LabelSelector;
use lucia_people::text::display::join_command;
use lucia_people::text::table::{Tone, plain_cell, plain_cell_or, render_table_or_message};
use lucia_proto::base::limits::{JOIN_TOKEN_LIFETIME_MAX, JOIN_TOKEN_USES_MAX, JOIN_TOKENS_MAX};
use lucia_proto::base::names::{JoinTokenName, NamePattern};
use lucia_proto::base::text::parse_duration;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::join_tokens::{JoinToken, JoinTokenState, ListedJoinToken};
use lucia_proto::orders::{Body, JoinTokenOrder, JoinTokenTerms, OrderId, OrderKind, RevokeJoinToken};
use lucia_proto::owners::policy::Rule;
use lucia_proto::pki::issuer::IssuerKey;
use lucia_proto::pki::key::{Base64PublicKey, VerificationCode};
use serde::Serialize;

use self::cloud_init::CloudInitOptions;
use self::token_file::TokenFile;
use crate::client::OwnerIdentity;
use crate::join_tokens::JoinTokenList;
use crate::keys::owner_key::OwnerKeyError;
use crate::orders::{order, sign};
use crate::output::names::{DisplayNames, NamedList};
use crate::output::print_note;
use crate::output::terminal::format_time;
use crate::output::text::{abbreviated_list, format_time_left};
use crate::problem::{FAILED, Failure, NOT_FOUND, UNAVAILABLE, problems};
use crate::select::merge_selectors;
use crate::session::Session;
use crate::trust::verified::TrustError;
use crate::trust::{self, WORKER_WAIT};

problems! {
    /// Why a token was not created or revoked.
    enum JoinTokenError {
        Exists(name: JoinTokenName) = "exists", FAILED, ["nothing was ordered: the join token {name} already exists"],
            ["choose another name, or run luciactl join-token revoke {name}"];
        TooMany = "too_many", FAILED, ["nothing was ordered: the fleet has {JOIN_TOKENS_MAX} join tokens, which is the limit"],
            ["revoke some of those in luciactl join-token list"];
        Unknown(name: JoinTokenName) = "not_found", NOT_FOUND, ["the list of signed join tokens has no \"{name}\""],
            ["if it is a plain token, run luciactl join-token revoke {name} --plain. If its order is still in luciactl orders, drop that, or revoke it once it is listed"];
        UnknownPlain(name: JoinTokenName) = "not_found", NOT_FOUND, ["there is no plain token \"{name}\""], ["see luciactl join-token list"];
        NotCreated(code: VerificationCode) = "not_confirmed", FAILED,
            ["the worker has not created the token yet, so it does not work"],
            ["see order {code} in luciactl orders, and lucia-enrollment-worker status on the worker's host"];
        NotRevoked(name: JoinTokenName) = "not_confirmed", FAILED,
            ["the worker has not confirmed the revocation, so the token may still work"],
            ["as root on the worker's host, run: lucia-enrollment-worker join-token revoke {name}"];
    }
}

/// Create, list and revoke tokens that let servers join with no approval.
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Examples:\n  luciactl join-token create web --uses 20 --expires 7d\n  luciactl join-token list"
)]
pub(crate) enum JoinTokenVerb {
    Create(CreateArgs),
    /// List the tokens, the nodes that used them, and why machines were refused.
    #[command(after_help = "Example:\n  luciactl join-token list -o wide")]
    List,
    /// Revoke a token. The nodes that joined with it stay.
    ///
    /// One owner is enough, whatever the policy says.
    #[command(after_help = "Example:\n  luciactl join-token revoke web")]
    Revoke {
        /// The token's name.
        name: JoinTokenName,
        /// Revoke a plain token. Only the controller knows those, so the worker confirms nothing.
        #[arg(long)]
        plain: bool,
        /// Sign without asking.
        #[arg(long)]
        yes: bool,
    },
}

/// Create a token, and save or print it once.
///
/// Anyone who has it can add a machine. Put it in a file on the server, and run lucia-node-agent join --token-file FILE.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl join-token create web --uses 20 --expires 7d --names 'web-*' --to web.token
  luciactl join-token create db --cloud-init --repository http://packages.example.org/lucia
  luciactl join-token create images --issuer issuer.pub --uses 200 --names 'edge-*'")]
pub(crate) struct CreateArgs {
    /// A name for the token: a-z, 0-9, _, . and -, starting with a letter.
    name: JoinTokenName,
    /// How many machines can join with it, 1 to 1000.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(JOIN_TOKEN_USES_MAX)))]
    uses: u32,
    /// How long it is valid, such as 30m, 8h or 7d, up to 365d.
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse_lifetime)]
    expires: Duration,
    /// The names that its machines may have: * is any text, and ? any one character.
    #[arg(long, value_name = "PATTERN", default_value = "*")]
    names: NamePattern,
    /// Give its machines this label. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<LabelSelector>,
    /// Save the token in this new file, which only you can read, instead of printing it.
    #[arg(long, value_name = "FILE", conflicts_with = "issuer")]
    to: Option<PathBuf>,
    #[command(flatten)]
    cloud_init: CloudInitOptions,
    /// Let machines join with a provisioning token signed by this public key: a file, or 64 hex digits. Prints no
    /// secret.
    #[arg(long, value_name = "KEY", value_parser = parse_issuer, conflicts_with_all = ["cloud_init", "plain"])]
    issuer: Option<IssuerKey>,
    /// Create a token for another vendor's machines. It gives them the fleet's root and bundle, and makes no node.
    #[arg(long, conflicts_with_all = ["names", "label", "cloud_init"])]
    plain: bool,
    /// Sign without asking.
    #[arg(long)]
    yes: bool,
}

fn parse_lifetime(text: &str) -> Result<Duration, &'static str> {
    let is_allowed = |time: &Duration| !time.is_zero() && *time <= JOIN_TOKEN_LIFETIME_MAX;
    parse_duration(text).filter(is_allowed).ok_or("expected a time such as 30m, 8h or 7d, up to 365d")
}

/// As in Choria, a file of that name wins over the digits.
fn parse_issuer(argument: &str) -> Result<IssuerKey, String> {
    const FILE_MAX: u64 = 16 * 1024;
    // A seed looks like a public key, and the order would send it to the controller.
    if argument.ends_with(".seed") {
        return Err("that is the issuer's secret. Give its public key".to_owned());
    }
    let mut bytes = Vec::new();
    if let Err(error) = std::fs::File::open(argument).and_then(|file| file.take(FILE_MAX).read_to_end(&mut bytes)) {
        return IssuerKey::from_hex(argument).map_err(|_| format!("expected a file or 64 hex digits: {error}"));
    }
    match text_file::decode_trimmed(&bytes).map_err(|error| error.to_string())? {
        text if text.contains("PRIVATE KEY") => Err("that is the issuer's secret. Give its public key".to_owned()),
        text if text.starts_with("eyJ") => Err("that is a token. Give the public key of its issuer".to_owned()),
        text => IssuerKey::from_file_text(&text).map_err(|expected| format!("the file must have {expected}")),
    }
}

/// What `create --json` prints.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CreatedJoinToken<'a> {
    name: &'a JoinTokenName,
    /// Absent with an issuer, or with `--to`.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_data: Option<&'a str>,
    order: &'a VerificationCode,
    /// Whether the worker has created it.
    active: bool,
}

/// What `list --json` prints.
#[derive(Serialize)]
struct TokenListing<'a> {
    tokens: Vec<ListedJoinToken>,
    refusals: &'a [RefusedJoin],
    plain: &'a [PlainTokenView],
    unprovisioned: &'a [Unprovisioned],
}

pub(super) async fn run_join_token(session: &Session, verb: JoinTokenVerb) -> Result<(), Failure> {
    match verb {
        JoinTokenVerb::Create(args) => create_token(session, args).await,
        JoinTokenVerb::List => list_tokens(session).await,
        JoinTokenVerb::Revoke { name, plain: true, .. } => {
            if !plain::revoke(session, &name).await? {
                return Err(JoinTokenError::UnknownPlain(name).into());
            }
            list_tokens(session).await
        }
        JoinTokenVerb::Revoke { name, yes, .. } => {
            revoke_token(session, name.clone(), yes).await.inspect_err(|failure| {
                // An old or invalid list is what a stolen controller would serve.
                let may_be_withheld = failure.exit_status() == UNAVAILABLE
                    || failure.downcast_ref::<TrustError>().is_some()
                    || matches!(failure.downcast_ref(), Some(JoinTokenError::Unknown(_)));
                if may_be_withheld && !session.out.json {
                    print_note(&format!(
                        "Root on the worker's host can run: lucia-enrollment-worker join-token revoke {name}"
                    ));
                }
            })
        }
    }
}

async fn create_token(session: &Session, args: CreateArgs) -> Result<(), Failure> {
    let CreateArgs { name, uses, expires, names, label, to, cloud_init, issuer, plain, yes } = args;
    let (client, me) = (&session.client, session.require_owner("creating a join token")?);
    let file = to.map(TokenFile::check).transpose()?;
    if plain {
        return plain::create(session, name, uses, expires, file).await;
    }
    let (labels, repository) = (merge_selectors(&label)?, cloud_init.repository()?);
    let trust = trust::require_signing_permission(client, me, &[OrderKind::Admit, OrderKind::JoinToken]).await?;
    let mut open = JoinTokenList::fetch(client).await.map_err(Failure::mark_not_run)?.tokens;
    open.retain(|token| !token.state_at(now()).has_ended());
    if open.iter().any(|token| token.terms.name == name) {
        return Err(JoinTokenError::Exists(name).into());
    }
    if open.len() >= JOIN_TOKENS_MAX {
        return Err(JoinTokenError::TooMany.into());
    }

    let key = random::key().map_err(OwnerKeyError::from)?;
    let (public, fingerprint) = (Base64PublicKey(key.public().clone()), key.public().fingerprint());
    let has_issuer = issuer.is_some();
    let terms = JoinTokenTerms {
        name: name.clone(),
        key: public,
        issuer,
        uses,
        lifetime_seconds: expires.as_secs(),
        names,
        labels,
    };
    let code = sign_order(session, me, JoinTokenOrder::Create(terms), yes).await?.verification_code();
    let needs_second_owner = trust.roster.policy().effective_rule(OrderKind::JoinToken) == Rule::TwoOwners;
    let is_created = |tokens: &[ListedJoinToken]| tokens.iter().any(|token| token.fingerprint == fingerprint);
    let (controller, fleet) = (me.controller_address(), me.fleet_digest());
    let command = format!("{} --provisioning-token FILE", join_command(&controller, fleet));
    let token = JoinToken { controller, fleet, key }.reveal();
    let user_data = repository.map(|repository| repository.user_data(&token));
    let secret = || user_data.as_deref().map_or_else(|| format!("{}\n", token.as_str()), str::to_owned);
    let warn_of_loss = || {
        print_note(&format!("The token was ordered, and its secret is lost. Run: luciactl join-token revoke {name}"))
    };
    // Before the wait, which Ctrl-C may end.
    if let Some(file) = &file {
        file.write(&secret()).inspect_err(|_| warn_of_loss())?;
    }
    let active = !needs_second_owner && wait_for_worker(session, is_created).await;

    let out = session.out.without_wrapping();
    let created = CreatedJoinToken { name: &name, token: None, user_data: None, order: &code, active };
    if has_issuer {
        out.print(&created, || format!("On each machine, run as root:\n  {command}\n"))?;
    } else {
        if file.is_some() {
            out.print(&created, String::new)?;
        } else {
            // It is printed in any case, since the order may still be carried out.
            let created = CreatedJoinToken { token: Some(&token), user_data: user_data.as_deref(), ..created };
            out.print(&created, secret).inspect_err(|_| warn_of_loss())?;
            print_note(&format!("The token {name} is shown only once."));
        }
        print_note("Anyone who has it can add a machine.");
        print_note(match user_data {
            Some(_) => "Give this user data to each new server.",
            None => "Copy it to a file on the server, and run as root: lucia-node-agent join --token-file FILE",
        });
    }
    if needs_second_owner {
        print_note(&format!("A second owner must sign it within a day: luciactl sign {code}"));
    }
    if active || needs_second_owner { Ok(()) } else { Err(JoinTokenError::NotCreated(code).into()) }
}

async fn revoke_token(session: &Session, name: JoinTokenName, assume_yes: bool) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.require_owner("revoking a join token")?);
    trust::require_signing_permission(client, me, &[]).await?;
    let list = JoinTokenList::fetch(client).await.map_err(Failure::mark_not_run)?;
    let named = list.tokens.iter().filter(|token| token.terms.name == name);
    let token = named.max_by_key(|token| (!token.state.has_ended(), token.expires_at));
    let token = token.ok_or_else(|| JoinTokenError::Unknown(name.clone()))?;
    // Even if it is listed as revoked: that list may predate a new token of this name.
    let revoke = RevokeJoinToken { name: name.clone(), fingerprint: token.fingerprint };
    let order = sign_order(session, me, JoinTokenOrder::Revoke(revoke), assume_yes).await?;
    let is_revoked = |tokens: &[ListedJoinToken]| {
        tokens.iter().any(|token| token.revoked_by == Some(order))
            && tokens.iter().all(|token| token.terms.name != name || token.state == JoinTokenState::Revoked)
    };
    if !wait_for_worker(session, is_revoked).await {
        return Err(JoinTokenError::NotRevoked(name).into());
    }
    print_note(&format!("The worker confirms that the token {name} is revoked."));
    let has_same_issuer =
        |other: &&ListedJoinToken| other.terms.issuer.is_some() && other.terms.issuer == token.terms.issuer;
    let others = list.tokens.iter().filter(|other| other.terms.name != name && !other.state_at(now()).has_ended());
    if let Some(names) = abbreviated_list(others.filter(has_same_issuer).map(|other| &other.terms.name), true) {
        print_note(&format!("Its issuer's provisioning tokens still work through: {names}."));
    }
    if list.plain.iter().any(|plain| plain.name == name) {
        print_note(&format!("A plain token of that name still works. Run: luciactl join-token revoke {name} --plain"));
    }
    list_tokens(session).await
}

/// Shows the order, and signs it.
async fn sign_order(
    session: &Session,
    me: &OwnerIdentity,
    order: JoinTokenOrder,
    assume_yes: bool,
) -> Result<OrderId, Failure> {
    let draft = order::draft_one_time_order(me, order.fingerprint().node_id(), &Body::JoinToken(order))?;
    sign::confirm_and_submit(session, me, &draft, "", assume_yes).await?;
    Ok(OrderId::from_head_json(&draft.head_json))
}

async fn wait_for_worker(session: &Session, is_expected: impl Fn(&[ListedJoinToken]) -> bool) -> bool {
    trust::wait_for_register(&session.client, WORKER_WAIT, |register| is_expected(&register.join_tokens))
        .await
        .is_some()
}

async fn list_tokens(session: &Session) -> Result<(), Failure> {
    let (out, list, now) = (session.out, JoinTokenList::fetch(&session.client).await?, now());
    let current = |token: &ListedJoinToken| ListedJoinToken { state: token.state_at(now), ..token.clone() };
    let tokens = sort_for_display(&list.tokens, now).into_iter().map(current).collect();
    let listing =
        TokenListing { tokens, refusals: &list.refusals, plain: &list.plain, unprovisioned: &list.unprovisioned };
    let mut names = DisplayNames::default();
    let nodes = list.tokens.iter().flat_map(|token| &token.nodes);
    names.fetch_missing(&session.client, nodes.clone(), false).await;
    out.print(&NamedList::new(&listing).with_nodes(&names, nodes), || {
        let rows = listing.tokens.iter().map(|token| token_row(token, &names, now, out.wide));
        let rows = rows.chain(list.plain.iter().map(|token| plain::row(token, now)));
        let empty = "No join tokens. Create one with: luciactl join-token create NAME";
        let heading = ["NAME", "STATE", "USED", "EXPIRES IN", "NODES", "NAMES", "LABELS", "SIGNED BY"];
        let mut text = render_table_or_message(&heading, rows, empty, out.screen);
        text.push_str(if list.refusals.is_empty() { "" } else { "\nLast refusals:\n" });
        text.extend(
            list.refusals
                .iter()
                .map(|refused| format!("{}  {}\n", format_time(out.screen, refused.at), refused.describe())),
        );
        let waiting: Vec<_> = list.unprovisioned.iter().filter(|machine| !machine.is_among(&list.refusals)).collect();
        text.push_str(if waiting.is_empty() { "" } else { "\nProvisioning:\n" });
        text.extend(waiting.iter().map(|it| format!("{}  {}\n", format_time(out.screen, it.at), it.describe())));
        text
    })
}

fn token_row(token: &ListedJoinToken, names: &DisplayNames, now: UnixTime, is_wide: bool) -> Vec<(String, Tone)> {
    let tone = match token.state {
        JoinTokenState::Active => Tone::Good,
        JoinTokenState::Blocked => Tone::Attention,
        _ => Tone::Plain,
    };
    let terms = &token.terms;
    vec![
        plain_cell(&terms.name),
        (format!("{}{}", token.state, if terms.issuer.is_some() { ", issuer" } else { "" }), tone),
        plain_cell(format!("{} of {}", token.nodes.len(), terms.uses)),
        plain_cell_or((!token.state.has_ended()).then(|| format_time_left(now, token.expires_at)), "-"),
        plain_cell_or(abbreviated_list(token.nodes.iter().map(|node| names.display_name(node)), is_wide), "-"),
        plain_cell(&terms.names),
        plain_cell_or(Some(&terms.labels).filter(|labels| !labels.is_empty()), "-"),
        plain_cell_or(abbreviated_list(&token.signers, true), "-"),
    ]
}

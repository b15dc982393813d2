//! `clone`: resolves a frozen identity that two machines use, by keeping one or neither.

use lucia_people::calls::PeopleCall;
use std::fmt::Write as _;

use clap::Subcommand;
use lucia_people::host_api::{KeepForm, NodeView};
use lucia_proto::base::ids::StartId;
use lucia_proto::base::text::shown;
use lucia_proto::orders::{Body, CloneDecision, Decision, OrderKind};

use super::nodes::{self, holder};
use super::onboarding;
use crate::find::{about, find};
use crate::nodes_named::Meant;
use crate::problem::{FAILED, Failure, NOT_FOUND, problems};
use crate::session::Session;
use crate::tell::ask;
use crate::{order, roster, sign};

problems! {
    /// Why nothing was decided.
    pub(crate) enum CloneError {
        NotFrozen(name: String) = "not_frozen", FAILED,
            ["{} is not frozen, so there is nothing to decide", shown(name)];
        NoHolder(name: String, start: StartId) = "not_found", NOT_FOUND, ["no instance of {} has the start id {start}", shown(name)],
            ["see luciactl nodes show {}", shown(name)];
    }
}

/// Resolve a node that is frozen because two machines use its identity.
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Examples:\n  luciactl nodes show web-1\n  luciactl nodes clone keep web-1 --start ID\n  luciactl nodes clone split web-1"
)]
pub(crate) enum Clone {
    /// Keep one machine as the node; the other stays frozen.
    ///
    /// The other machine still has the key. If you do not know where it is, use split instead.
    #[command(after_help = "Example:\n  luciactl nodes clone keep web-1 --start ID")]
    Keep {
        /// The node's hostname, id or verification code.
        node: String,
        /// The start id of the machine to keep. See luciactl nodes show NODE, and the instance in lucia-node-agent status.
        #[arg(long, value_name = "ID")]
        start: StartId,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Remove the identity permanently; each machine then needs lucia-node-agent rekey.
    #[command(after_help = "Example:\n  luciactl nodes clone split web-1")]
    Split {
        /// The node's hostname, id or verification code.
        node: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

/// Keeps one instance or neither, through an owner's order or the operator's call.
pub(super) async fn clone(session: &Session, asked: Clone) -> Result<(), Failure> {
    let client = &session.client;
    let (node, decision, start_id, yes) = match asked {
        Clone::Keep { node, start, yes } => (node, Decision::Keep, Some(start), yes),
        Clone::Split { node, yes } => (node, Decision::Split, None, yes),
    };
    if let Some(me) = client.me() {
        roster::signer(client, me, &[OrderKind::CloneDecision]).await?;
    }
    let (id, name) = find(client, &node).await?;
    let view = about(client, &id).await?;
    let holders = &view.frozen.as_ref().ok_or_else(|| CloneError::NotFrozen(name.clone()))?.holders;
    let sentence = match &start_id {
        Some(start) if holders.iter().any(|holder| holder.start_id == start_id) => keeping(&view, start),
        Some(start) => return Err(CloneError::NoHolder(name, start.clone()).into()),
        None => splitting(&view),
    };
    if let Some(me) = client.me() {
        let hostname = view.node.certified_name().clone();
        let draft = order::once(me, id.clone(), &Body::CloneDecision(CloneDecision { hostname, decision, start_id }))?;
        return sign::order(session, me, &draft, &[Meant::new(&node, &id)], &sentence, yes).await;
    }
    ask(&sentence, yes)?;
    match start_id {
        Some(start_id) => {
            nodes::say(session.out, &client.post(PeopleCall::KeepClone, &id, &KeepForm { start_id }).await?)
        }
        None => onboarding::say(session.out, &client.call(PeopleCall::SplitClone, &id).await?),
    }
}

/// Describes what `clone keep` will do.
fn keeping(view: &NodeView, start: &StartId) -> String {
    let mut out = String::new();
    for who in view.frozen.iter().flat_map(|frozen| &frozen.holders) {
        let stays = who.start_id.as_ref() == Some(start);
        let becomes = if stays { "continues as this node" } else { "stays frozen and receives nothing new" };
        let _ = writeln!(out, "{}\n  {becomes}", holder(who));
    }
    out + "The other machine still has the key and could use it to renew the certificate. Run `lucia-node-agent rekey` \
         on it, or destroy its disk. If someone else may have it, use split instead."
}

/// Describes what `clone split` will do.
fn splitting(view: &NodeView) -> String {
    let mut out = String::new();
    for who in view.frozen.iter().flat_map(|frozen| &frozen.holders) {
        let _ = writeln!(out, "{}\n  will be refused from now on", holder(who));
    }
    let (name, id) = (view.node.certified_name(), &view.node.node_id);
    format!(
        "{out}This permanently removes {name} ({id}). To rejoin, each machine needs `lucia-node-agent rekey` and a \
         new approval under an unused name."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    // spec: CT-40
    #[test]
    fn each_decision_says_what_becomes_of_each_holder() {
        let start = |digit: char| digit.to_string().repeat(32);
        let holder = |digit, address| {
            format!(r#"{{"startId":"{}","address":"{address}","firstSeenAt":"2026-11-29T19:51:00Z"}}"#, start(digit))
        };
        let text = format!(
            r#"{{"serverTime":"2026-11-29T20:00:00Z","node":{{"nodeId":"{id}","hostname":"web-1",
            "verificationCode":"1a2b-3c4d-5e6f","state":"Online"}},"fingerprint":"{id}{id}",
            "taskId":"00000000-0000-4000-8000-000000000000","samples":[],
            "frozen":{{"at":"2026-11-29T19:59:00Z","holders":[{},{}]}}}}"#,
            holder('a', "192.0.2.1"),
            holder('b', "192.0.2.2"),
            id = "1a2b3c4d5e6f00000000000000000000",
        );
        let view: NodeView = lucia_proto::base::json::from_str(&text, 1 << 16, 24).unwrap();
        let becomes = |text: &str, digit| {
            let mut lines = text.lines().skip_while(|line| !line.contains(&start(digit)));
            lines.nth(1).map(str::to_owned).unwrap()
        };
        let [first, second] = ['a', 'b'].map(|digit| keeping(&view, &start(digit).parse().unwrap()));
        // The kept instance gets the same text whichever it is, and the other gets a different one.
        assert_eq!(becomes(&first, 'a'), becomes(&second, 'b'));
        assert_eq!(becomes(&first, 'b'), becomes(&second, 'a'));
        assert_ne!(becomes(&first, 'a'), becomes(&first, 'b'));
        let split = splitting(&view);
        assert_eq!(becomes(&split, 'a'), becomes(&split, 'b'));
        assert!(split.contains("rekey") && split.contains("web-1"), "{split}");
        expect_test::expect_file!["snapshots/clones.txt"].assert_eq(&format!("{second}\n\n{split}\n"));
    }
}

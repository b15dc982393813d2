//! Approving machines and lapsed nodes on the worker's host.

use clap::Subcommand;
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_proto::base::text::{escape, format_duration, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::MachineRow;
use lucia_proto::pki::key::{Fingerprint, VerificationCode};
use lucia_proto::register::Removal;

use crate::command::console::{
    Output, VerbResult, confirm_number, parse_argument, parse_fingerprint, print, prompt_line,
};
use crate::command::state::{begin_transaction, open_ledger};
use crate::config::Config;
use crate::controller_journal;
use crate::files::node_file_name;
use crate::ledger::{AuthorizedBy, Entry, Ledger, NodeRecord};
use crate::state_dir::StateDir;
use crate::status::pending_table;
use crate::survey::{Outlook, SurveyRow, survey_by_code, survey_queue};

#[derive(Debug, Subcommand)]
pub(super) enum NodeVerb {
    /// Show the queued requests and what each is waiting for.
    Pending(Output),
    /// Approve a new machine, after comparing its fingerprint with its own screen.
    #[command(name = "approve")]
    Admit {
        /// The verification code on the machine's screen.
        code: String,
        /// The full fingerprint on the machine's screen: 64 hex digits, or both rows as shown, in quotes.
        #[arg(long, value_name = "HEX")]
        fingerprint: String,
        /// Take this name over from another node, and permanently bar that node's key.
        #[arg(long, value_name = "NAME")]
        replaces: Option<String>,
    },
    /// Let a node renew its certificate after more than max-lapse offline.
    ReleaseLapse {
        /// The node's name or id.
        #[arg(required_unless_present = "all")]
        node: Option<String>,
        /// Confirm with the code on the machine's own screen instead of being prompted.
        #[arg(long, value_name = "CODE")]
        code: Option<String>,
        /// Release every lapsed node, after the site itself was down for that long.
        #[arg(long, conflicts_with_all = ["node", "code"])]
        all: bool,
    },
}

pub(super) fn run(verb: NodeVerb, config: &Config) -> VerbResult {
    match verb {
        NodeVerb::Pending(output) => list_pending_requests(config, output),
        NodeVerb::Admit { code, fingerprint, replaces } => admit_node(config, &code, &fingerprint, replaces.as_deref()),
        NodeVerb::ReleaseLapse { node: Some(node), code, .. } => release_lapse(config, &node, code.as_deref()),
        NodeVerb::ReleaseLapse { node: None, .. } => release_all_lapses(config),
    }
}

fn list_pending_requests(config: &Config, output: Output) -> VerbResult {
    let (home, ledger) = open_ledger(config)?;
    output.render(&survey_queue(config, &home, ledger.records(), now()).retain_awaiting_human(), pending_table)
}

/// Admits the pending request with this code and fingerprint, and returns the message to print. With `replaces`, takes
/// that name over from its current key.
fn admit_node(config: &Config, code: &str, fingerprint: &str, replaces: Option<&str>) -> VerbResult {
    let code: VerificationCode = parse_argument("CODE", code)?;
    let fingerprint = parse_fingerprint("the machine's own screen", fingerprint)?;

    let (home, mut ledger) = open_ledger(config)?;
    if let Some(known) = ledger.records().node(&fingerprint.node_id())
        && fingerprint.verification_code() == code
    {
        if !known.needs_new_approval || known.is_barred() || known.names.fingerprint != fingerprint {
            return describe_known_node(known, &fingerprint);
        }
        let (node, message) = (known.names.clone(), format!("approved {} again\n", known.names.hostname));
        begin_transaction(&home, &mut ledger)?.add_and_commit(now(), [Entry::Resumed { node }])?;
        return Ok(message);
    }
    let now = now();
    let survey = survey_by_code(&code, config, &home, ledger.records(), now);
    let row = find_request(&survey.requests, &code, &fingerprint)
        .and_then(|row| check_admissible(row, replaces).map(|()| row))
        .map_err(|text| Exit::failed([vec![text], survey.problems].concat().join("\n! ")))?;
    record_admission(&home, &mut ledger, row, now)
}

fn describe_known_node(record: &NodeRecord, fingerprint: &Fingerprint) -> VerbResult {
    let (name, id) = (&record.names.hostname, &record.names.node_id);
    if record.names.fingerprint != *fingerprint {
        return Err(Exit::failed("the ledger has a different key for this node id; nothing was approved"));
    }
    match &record.removal {
        Some(Removal { at, .. }) => Err(Exit::failed(format!(
            "{name} ({id}) was removed at {at} and its key is barred; give it a new key with `lucia-node-agent rekey`"
        ))),
        None => Ok(format!("{name} ({id}) was already approved at {}\n", record.admitted_at)),
    }
}

fn find_request<'a>(
    rows: &'a [SurveyRow],
    code: &VerificationCode,
    fingerprint: &Fingerprint,
) -> Result<&'a SurveyRow, String> {
    let mut same_code = rows.iter().filter(|row| row.code == *code).peekable();
    if same_code.peek().is_none() {
        return Err(format!(
            "no request with code {code} is in the queue; see `lucia-enrollment-worker pending`. A machine sends its \
             request after booting its installed system"
        ));
    }
    let Some(row) = same_code.find(|row| row.fingerprint == *fingerprint) else {
        return Err(format!(
            "the fingerprint does not match the request with code {code}; nothing was approved. Compare all 64 \
             digits with the machine's own screen; if you typed them correctly, the request is from a different \
             machine"
        ));
    };
    Ok(row)
}

fn check_admissible(row: &SurveyRow, replaces: Option<&str>) -> Result<(), String> {
    let name = &row.hostname;
    match (&row.outlook, &row.name_of, replaces) {
        (Outlook::AwaitsReplacement | Outlook::Refused(_), Some(_), Some(given)) if given == name.as_str() => Ok(()),
        (_, Some(owner), Some(given)) => {
            Err(format!("the request is for {name} (used by node {owner}), not for {given}; nothing was approved"))
        }
        (Outlook::AwaitsReplacement | Outlook::Refused(_), Some(owner), None) => Err(format!(
            "{name} is the name of node {owner}. If this is the same machine with a new key, bar the old key \
             permanently by adding: --replaces {name}"
        )),
        (Outlook::AwaitsAdmission | Outlook::AwaitsOwner, _, None) => Ok(()),
        (Outlook::AwaitsAdmission | Outlook::AwaitsOwner, _, Some(_)) => {
            Err(format!("no other key uses the name {name}, so there is nothing to replace; omit --replaces"))
        }
        (Outlook::Answered | Outlook::AwaitsRoom(_) | Outlook::AwaitsReplacement, _, _) => Err(format!(
            "{name} needs no approval: it is already in the ledger, or admission = \"journal\" is set; nothing was \
             changed"
        )),
        (Outlook::Refused(why), _, _) => Err(format!("cannot approve {name}: {why}")),
    }
}

fn record_admission(state_dir: &StateDir, ledger: &mut Ledger, row: &SurveyRow, now: UnixTime) -> VerbResult {
    let mut transaction = begin_transaction(state_dir, ledger)?;
    // Another `approve` may have come first.
    if let Some(known) = transaction.records().node(&row.node_id) {
        return describe_known_node(known, &row.fingerprint);
    }
    let owner = transaction.records().node_with_name(&row.hostname).cloned();
    if owner.as_ref().map(|owner| &owner.names.node_id) != row.name_of.as_ref() {
        return Err(Exit::failed(format!(
            "the name {} has just moved to another node; check `lucia-enrollment-worker pending` again",
            row.hostname
        )));
    }
    let mut message = String::new();
    if let Some(owner) = &owner {
        let node = owner.names.clone();
        message = format!("node {} is permanently barred; its name and labels pass to the new key\n", node.node_id);
        // An earlier attempt may have been interrupted between the two lines.
        if owner.successor.as_ref() != Some(&row.node_id) {
            transaction.add(now, Entry::Replaced { node, successor: row.node_id.clone() })?;
        }
    }
    transaction.add_and_commit(now, [Entry::Admitted { node: row.names.clone(), by: AuthorizedBy::Operator }])?;
    if let Some(owner) = &owner {
        // If this is interrupted, the worker's next turn finishes it.
        state_dir.receipts.remove_if_exists(&node_file_name(&owner.names.node_id))?;
    }
    Ok(format!(
        "{message}approved {} (node {}, fingerprint {}); it will get its certificate within seconds\n",
        row.hostname, row.node_id, row.fingerprint
    ))
}

/// `release-lapse`: shows how long a node was offline, and lets it renew once its code is confirmed.
fn release_lapse(config: &Config, name: &str, code: Option<&str>) -> VerbResult {
    let (home, mut ledger) = open_ledger(config)?;
    let journal = controller_journal::read(config)?;
    let at = now();
    let Some(node) = ledger.records().find_by_name_or_id(name, at).filter(|node| node.removal.is_none()).cloned()
    else {
        return Err(Exit::failed(format!("{name:?} is not in the ledger; nothing was released")));
    };
    let hostname = node.names.hostname.clone();
    let Some((serial, not_after)) = node.leaf.clone() else {
        return Err(Exit::failed(format!("{hostname} never had a certificate; there is nothing to release")));
    };
    if at.since(not_after) <= config.max_lapse {
        return Ok(format!("{hostname} is within max-lapse and renews automatically\n"));
    }
    print(&format_lapse_evidence(&node, journal.machine(&node.names.node_id), at, not_after));
    let want = node.names.fingerprint.verification_code();
    let prompt = "Type the code from the machine's own screen (lucia-node-agent status) to let it renew: ";
    let given = code.map_or_else(|| prompt_line(prompt), |code| Ok(code.to_owned()))?;
    if given.parse::<VerificationCode>().ok().as_ref() != Some(&want) {
        return Err(Exit::failed("that is not this node's code; nothing was released"));
    }
    begin_transaction(&home, &mut ledger)?.add_and_commit(at, [Entry::LapseReleased { node: node.names, serial }])?;
    Ok(format!("released: {hostname} may renew within the next 24 h\n"))
}

/// `release-lapse --all`: lists the lapsed nodes, and lets them renew once their number is confirmed.
fn release_all_lapses(config: &Config) -> VerbResult {
    let (home, mut ledger) = open_ledger(config)?;
    let lapse = |node: &NodeRecord| {
        let (serial, not_after) = node.leaf.clone().filter(|_| node.removal.is_none())?;
        (now().since(not_after) > config.max_lapse).then(|| (not_after, node.names.clone(), serial))
    };
    let mut lapses: Vec<_> = ledger.records().nodes().filter_map(lapse).collect();
    if lapses.is_empty() {
        return Ok("No node has lapsed.\n".to_owned());
    }
    // Last comes one that lapsed long before the others, whose disk may be in other hands by now.
    lapses.sort_by_key(|(not_after, ..)| std::cmp::Reverse(*not_after));
    lapses
        .iter()
        .for_each(|(not_after, node, _)| print(&format!("{:<32} expired {not_after}\n", node.hostname.as_str())));
    let count = lapses.len() as u64;
    let nodes = pluralize(count, "node");
    confirm_number(
        count,
        None,
        &format!("Remove those that should not return first. Type {count} to release {nodes}: "),
    )?;
    let entries = lapses.into_iter().map(|(_, node, serial)| Entry::LapseReleased { node, serial });
    begin_transaction(&home, &mut ledger)?.add_and_commit(now(), entries)?;
    Ok(format!("released: {nodes} may renew within the next 24 h\n"))
}

/// Lists evidence for and against the node being the same machine. Everything not from the ledger is the controller's
/// claim.
fn format_lapse_evidence(node: &NodeRecord, machine: Option<&MachineRow>, at: UnixTime, not_after: UnixTime) -> String {
    let unknown = || "unknown".to_owned();
    let [first, second] = node.names.fingerprint.display_rows();
    let mut rows = vec![
        ("node", format!("{} {}", node.names.hostname, node.names.node_id)),
        ("fingerprint", first),
        ("", second),
        ("certificate expired", format!("{not_after}, {} ago", format_duration(at.since(not_after)))),
        ("certificates issued", node.issued.to_string()),
        ("previous address", node.address.map_or_else(unknown, |address| address.to_string())),
    ];
    match machine {
        None => rows.push(("in the journal", "no".to_owned())),
        Some(machine) => {
            rows.push(("current address", machine.address.to_string()));
            let frozen = machine.frozen.iter().flat_map(|frozen| &frozen.instances);
            let instances = frozen.chain(machine.clone_decision.iter().map(|retained| &retained.instance));
            for instance in instances {
                let boot = instance.boot_id.as_ref().map_or_else(unknown, ToString::to_string);
                rows.push(("seen", format!("boot {boot} at {} since {}", instance.address, instance.first_seen_at)));
            }
        }
    }
    rows.iter().map(|(name, value)| format!("{name:<20} {}\n", escape(value))).collect()
}

//! `alerts set` and `alerts rules`: the levels at which usage becomes a finding.

use clap::Args;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::labels::{LabelSelector, Labels};
use lucia_people::api::thresholds::{
    AppliedThreshold, BadThreshold, Measure, Threshold, ThresholdChange, ThresholdRule, ThresholdsForm, ThresholdsView,
    find_threshold,
};
use lucia_people::text::table::{Screen, Tone, plain_cell, plain_cell_or, render_table_or_message};
use lucia_proto::base::bounded::Text;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use serde::Serialize;

use crate::output::print_note;
use crate::problem::{Failure, USAGE, problems};
use crate::select::find::fetch_node;
use crate::select::{NodeChoice, merge_selectors, resolve_for_reading};
use crate::session::Session;

const EXAMPLES: &str = "for example: luciactl alerts set db-1 disk=97 cpu=90/15m";

problems! {
    enum ThresholdsError {
        Invalid(why: BadThreshold) = "", USAGE, ["{why}"];
        Scope = "", USAGE, ["say whom the thresholds are for: one list of nodes, or --label, or --all"], ["{EXAMPLES}"];
    }
}

#[derive(Debug, Args)]
pub(super) struct SetArgs {
    /// First the nodes, separated by commas, unless an option chooses them. Then each threshold, such as disk=97 or cpu=90/15m.
    #[arg(value_name = "MEASURE=LEVEL", required = true)]
    words: Vec<String>,
    /// A node, by hostname, id, verification code, or a pattern such as 'web-*'. Can be repeated.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    node: Vec<String>,
    /// Set them for every node that has this label, now or later. Several must all match.
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<LabelSelector>,
    /// Set them for the whole fleet.
    #[arg(long)]
    all: bool,
}

/// What `alerts rules NODE` prints with `--json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeThresholds<'a> {
    node_id: &'a NodeId,
    hostname: &'a Hostname,
    thresholds: &'a [AppliedThreshold],
}

pub(super) async fn set_thresholds(session: &Session, args: SetArgs) -> Result<(), Failure> {
    let (client, SetArgs { mut words, node, label, all }) = (&session.client, args);
    let is_chosen_by_option = all || !node.is_empty() || !label.is_empty();
    let has_names = !is_chosen_by_option && words.first().is_some_and(|word| !word.contains('='));
    let nodes = NodeChoice { nodes: words.drain(..usize::from(has_names)).collect(), node, ..NodeChoice::default() };
    let changes = ThresholdChange::parse_all(words.iter().map(String::as_str)).map_err(ThresholdsError::Invalid)?;
    let (node_ids, labels) = match (nodes.is_empty(), label.is_empty(), all) {
        (false, true, false) => {
            let chosen = nodes.select_for_reading(client).await?;
            (chosen.into_iter().map(|node| Some(node.node_id)).collect(), Labels::default())
        }
        (true, false, false) => (vec![None], merge_selectors(&label)?),
        (true, true, true) => (vec![None], Labels::default()),
        _ => return Err(ThresholdsError::Scope.into()),
    };
    let mut form = ThresholdsForm {
        node_id: None,
        label: Text::from_str_lossy(&labels.to_string()).filter(|_| !labels.is_empty()),
        set: changes.iter().filter_map(|change| Text::from_str_lossy(&change.to_string())).collect(),
    };
    for node_id in &node_ids {
        form.node_id.clone_from(node_id);
        let _: ThresholdsView = client.post(PeopleCall::SetThresholds, &"", &form).await?;
    }
    if !labels.is_empty() && !client.fetch_labels().await?.values().any(|own| own.includes(&labels)) {
        print_note(&format!("No node has {labels} at the moment."));
    }
    let mut view: ThresholdsView = client.call(PeopleCall::Thresholds, &"").await?;
    let is_changed = |rule: &&ThresholdRule| node_ids.contains(&rule.node_id) && rule.labels == labels;
    view.rules = view.rules.iter().filter(is_changed).cloned().collect();
    let line = |rule: &ThresholdRule| {
        let thresholds: Vec<_> = rule.thresholds.iter().map(|it| format!("{} {}", it.measure, it.describe())).collect();
        format!("Thresholds for {}: {}.\n", rule.describe_scope(), thresholds.join(", "))
    };
    session.out.print(&view, || match &*view.rules {
        [] => "No thresholds are set there any longer, so less specific ones apply.\n".to_owned(),
        rules => rules.iter().map(line).collect(),
    })
}

pub(super) async fn show_rules(session: &Session, node: Option<&str>) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let Some(name) = node else {
        let view: ThresholdsView = client.call(PeopleCall::Thresholds, &"").await?;
        return out.print(&view, || format_rules(&view, out.screen));
    };
    let view = fetch_node(client, &resolve_for_reading(&client.fetch_nodes().await?.nodes, name)?).await?;
    let row = |applied: &AppliedThreshold| {
        let is_reached = applied.value.is_some_and(|value| applied.threshold.is_reached_by(value));
        vec![
            plain_cell(applied.threshold.measure),
            (applied.describe_value(), if is_reached { Tone::Attention } else { Tone::Plain }),
            plain_cell(applied.threshold.describe()),
            plain_cell(applied.describe_source()),
        ]
    };
    let (heading, empty) = (["MEASURE", "NOW", "THRESHOLD", "SET FOR"], "The controller is too old to say.");
    let thresholds =
        NodeThresholds { node_id: &view.node.node_id, hostname: &view.node.hostname, thresholds: &view.thresholds };
    out.print(&thresholds, || render_table_or_message(&heading, view.thresholds.iter().map(row), empty, out.screen))
}

fn format_rules(view: &ThresholdsView, screen: Screen) -> String {
    let row = |scope: String, thresholds: &[Threshold]| {
        let cell = |measure| plain_cell_or(find_threshold(thresholds, measure).map(Threshold::to_setting), "-");
        std::iter::once(plain_cell(scope)).chain(Measure::ALL.map(cell)).collect()
    };
    let rules = view.rules.iter().map(|rule| row(rule.describe_scope(), &rule.thresholds));
    let heading = ["SET FOR", "CPU", "LOAD", "MEMORY", "SWAP", "DISK", "TEMPERATURE"];
    render_table_or_message(
        &heading,
        std::iter::once(row("default".to_owned(), &view.defaults)).chain(rules),
        "",
        screen,
    )
}

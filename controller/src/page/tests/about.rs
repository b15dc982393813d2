//! What an order is about, who carried it out, and what a form says about a key before it is submitted.

use lucia_proto::orders::ssh_key::BadSshKey;

use super::*;

#[test]
fn order_list_shows_subject_and_reporting_nodes() {
    let mut line = draft_line(DraftState::Done);
    line.about = Some("alice: +laptop".parse().unwrap());
    let list = |line: &DraftLine| lists::orders(std::slice::from_ref(line));
    let text = list(&line);
    let reported = |line: &DraftLine| line.describe_stages(|_| "n1".to_owned()).unwrap();
    assert!(text.contains("<strong>alice: +laptop</strong>") && text.contains(&format!(">{}</li>", reported(&line))));
    line.stages[0].stage = NodeStage::Failed;
    assert!(list(&line).contains(">failed: n1</li>"));
    // Text from others is truncated and escaped.
    line.about = lucia_proto::base::bounded::Label::from_str_lossy(HOSTILE);
    assert!(list(&line).contains("<strong>&#60;script&#62;") && !list(&line).contains("<script>alert"));
    // Once it is signed, it says who comes next and how long that takes.
    let sentence = orders::describe_state_and_next_step(&draft_line(DraftState::Signed));
    let signed = render_order(DraftState::Signed, &roster());
    assert!(signed.contains(&format!("data-words=\"{}\"", escaped(&sentence))) && sentence.contains("immediately"));
}

#[test]
fn key_form_has_the_controller_error_messages() {
    let (_, text) = documents().into_iter().find(|(name, _)| *name == "keys").unwrap();
    for (at, bad) in [
        ("private", BadSshKey::Private),
        ("line", BadSshKey::Line),
        ("kind", BadSshKey::Kind),
        ("base64", BadSshKey::Base64),
        ("blob", BadSshKey::Blob),
    ] {
        let (_, words) = text.split_once(&format!(" data-{at}=\"")).unwrap();
        assert!(words.split('"').next().unwrap().contains(&escaped(&bad.to_string())), "{at}");
        assert!(script().contains(&format!("invalid(field, dataset.{at})")), "{at}");
    }
    assert!(text.contains("data-kinds=\"ssh-ed25519 ecdsa-sha2-nistp256 ssh-rsa sk-ssh-ed25519@openssh.com"));
}

#[test]
fn keys_page_offers_revocation_and_names_nodes_without_report() {
    let document = |has_keys| render(&KeysPage::new(frame("/keys"), &[node_states(has_keys)])).unwrap();
    for has_keys in [false, true] {
        assert_eq!(document(has_keys).contains("data-act=\"revoke-key\""), has_keys);
        assert_eq!(document(has_keys).contains("data-key=\"unknown\""), !has_keys);
    }
}

#[test]
fn one_node_cannot_crowd_others_off_the_keys_page() {
    let (mut flooding, mut honest) = (node_states(true), node_states(true));
    honest.node_id = lucia_proto::test_support::TestNode::new(99).node_id;
    let line = |number| {
        let mut line = honest.lines.first().unwrap().clone();
        line.status.subject.scope = format!("a{number}").parse().ok();
        line
    };
    flooding.lines = (0..1000).map(line).collect();
    let account = format!("data-account=\"{}\"", escaped(honest.lines.first().unwrap().account().as_ref()));
    let text = render(&KeysPage::new(frame("/keys"), &[flooding, honest])).unwrap();
    assert!(text.contains(&account) && text.contains("data-key=\"omitted\"") && text.matches("<tr").count() < 300);
}

//! The files between controller and worker, and the journal that both read.

use std::sync::LazyLock;

use lucia_proto::files::journal::Journal;
use lucia_proto::files::journal_check::check_against_journal;
use lucia_proto::files::worker_status::WorkerStatus;
use lucia_proto::node::enrollment::{
    EndpointAnswer, EndpointRequest, EnrollmentAnswerFile, EnrollmentRequest, IdentityRecord,
};
use serde_json::Value;

use super::{NOW, parse_and_cross_check};

static JOURNAL: LazyLock<Journal> =
    LazyLock::new(|| Journal::from_bytes(include_bytes!("../../vectors/journal.json")).unwrap());
static REQUEST: LazyLock<EnrollmentRequest> =
    LazyLock::new(|| EnrollmentRequest::from_bytes(include_bytes!("../../vectors/enrollment-request.json")).unwrap());

/// Reads and writes a file through its own type.
macro_rules! file {
    ($name:ident, $input:expr) => {{
        let read = $name::from_bytes($input).ok();
        if let Some(value) = &read {
            let bytes = value.to_bytes().unwrap();
            assert_eq!(&$name::from_bytes(&bytes).unwrap(), value, "{}", String::from_utf8_lossy(&bytes));
        }
        read
    }};
}

pub(super) fn run(input: &[u8]) {
    if let Some(request) = file!(EnrollmentRequest, input) {
        assert_eq!(parse_and_cross_check::<EnrollmentRequest>(input, EnrollmentRequest::MAX).as_ref(), Some(&request));
        check_agreement(&request, &JOURNAL);
    }
    if let Some(answer) = file!(EnrollmentAnswerFile, input) {
        assert_eq!(answer.success, answer.answer.is_some());
    }
    if let Some(answer) = file!(EndpointAnswer, input) {
        assert_eq!(answer.success, answer.certificate_pem.is_some());
    }
    file!(EndpointRequest, input);
    file!(IdentityRecord, input);
    if let Some(status) = file!(WorkerStatus, input) {
        // A status is valid only near its timestamp.
        let long_after = status.checked_at.plus(std::time::Duration::from_secs(3600));
        assert!(status.check_available(long_after).is_err());
    }
    if let Some(journal) = file!(Journal, input) {
        check_agreement(&REQUEST, &journal);
        // The chain of events must verify.
        if let Some(last) = journal.events.last() {
            assert_eq!(journal.chain_head_after(last.sequence), Some(journal.chain_head));
            assert_eq!(last.sequence, journal.last_event_id);
        }
    }
}

/// If they agree, checks that they do field by field, without using the types.
fn check_agreement(request: &EnrollmentRequest, journal: &Journal) {
    if check_against_journal(request, journal, NOW).is_err() {
        return;
    }
    let [request, journal] = [serde_json::to_value(request).unwrap(), serde_json::to_value(journal).unwrap()];
    let row = |list: &str, key: &str, value: &Value| {
        let rows: Vec<_> = journal[list].as_array().unwrap().iter().filter(|row| row[key] == *value).collect();
        assert_eq!(rows.len(), 1, "{list} with {key} {value}");
        rows[0].clone()
    };
    let machine = row("devices", "deviceId", &request["nodeId"]);
    let task = row("tasks", "taskId", &request["taskId"]);
    for (requested, machine_has, task_has) in [
        (&request["nodeId"], &machine["deviceId"], &task["deviceId"]),
        (&request["taskId"], &machine["taskId"], &task["taskId"]),
        (&request["publicKeyFingerprint"], &machine["fingerprint"], &task["fingerprint"]),
        (&machine["inventoryHash"], &machine["inventoryHash"], &task["inventoryHash"]),
    ] {
        assert!(
            !requested.is_null() && requested == machine_has && requested == task_has,
            "{requested} {machine_has} {task_has}"
        );
    }
    // The worker's ledger decides the name of a managed node.
    assert!(!request["hostname"].is_null() && machine["hostname"] == task["hostname"]);
    let is_named = machine["phase"] == "Managed" || request["hostname"] == machine["hostname"];
    assert!(is_named, "{} {}", request["hostname"], machine["hostname"]);
    assert!(task["grant"].is_object());
    let phases = (machine["phase"].as_str().unwrap(), task["phase"].as_str().unwrap());
    assert!(matches!(phases, ("AwaitingEnrollment", "AwaitingEnrollment") | ("Managed", "Managed")), "{phases:?}");
}

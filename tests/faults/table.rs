//! Maps each fault to its tests, checked against the tree. A missing test or an uncovered fault fails.

use std::fs;
use std::path::Path;

/// How the system recovers from a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recovery {
    /// Automatically.
    Automatic,
    /// Automatically, except in the named case, which takes one documented manual action.
    Manual(&'static str),
}

use Recovery::{Automatic, Manual};

/// Each fault, its recovery, and its tests as `file: function`.
const FAULTS: &[(&str, Recovery, &[&str])] = &[
    (
        "F-1",
        Automatic,
        &[
            "tests/faults/walk.rs: lifecycle_survives_a_crash_at_every_point",
            "tests/faults/walk.rs: lifecycle_survives_each_single_crash",
            "tests/it/lost.rs: the_agent_may_die_at_any_call",
            "agent/src/identity/tests.rs: f_1_restart_recovers_from_a_crash_at_any_step",
            "agent/src/managed/tests.rs: f_1_daemon_recovers_from_a_crash_at_any_step",
        ],
    ),
    (
        "F-2",
        Automatic,
        &[
            "tests/it/lost.rs: f_2_controller_crash_loses_nothing_acknowledged",
            "controller/src/parts/tests/durability.rs: f_2_removal_recovers_from_every_crash",
            "controller/src/store/export/tests.rs: f_2_interrupted_change_is_atomic",
        ],
    ),
    (
        "F-3",
        Automatic,
        &[
            "tests/it/lost.rs: f_1_f_3_crash_at_durable_steps_is_harmless",
            "worker/src/cycle/tests.rs: a_crash_at_each_durable_step_leaves_one_live_leaf",
        ],
    ),
    (
        "F-5",
        Automatic,
        &[
            "tests/faults/disks.rs: f_5_full_disk_loses_no_heartbeat_and_recovers",
            "tests/faults/disks.rs: f_5_full_etc_keeps_keys_and_still_revokes",
            "controller/src/parts/tests/durability.rs: f_5_full_disk_refuses_changes_but_not_heartbeats",
            "worker/src/cycle/tests.rs: a_full_disk_is_waited_out",
            "proto/durable/src/replace/tests.rs: a_full_disk_leaves_the_old_file",
        ],
    ),
    (
        "F-6",
        Automatic,
        &[
            "tests/faults/disks.rs: f_6_failed_sync_is_never_treated_as_success",
            "tests/faults/disks.rs: controller_exits_when_a_commit_result_is_unknown",
        ],
    ),
    (
        "F-7",
        Automatic,
        &[
            "tests/faults/disks.rs: f_7_inode_exhaustion_acts_as_full_disk",
            "tests/faults/disks.rs: f_7_read_only_disk_loses_no_heartbeat_and_recovers",
        ],
    ),
    (
        "F-8",
        Automatic,
        &[
            "tests/faults/time.rs: f_8_wrong_clock_causes_no_lasting_damage",
            "tests/it/clock.rs: f_8_machine_works_with_any_clock",
            "tests/it/clock.rs: f_8_controller_clock_steps_lose_nothing",
            "tests/it/clock.rs: f_8_wrong_worker_clock_only_delays_renewal",
        ],
    ),
    (
        "F-9",
        Manual("away past max-lapse: lucia-enrollment-worker release-lapse"),
        &[
            "tests/faults/time.rs: f_9_a_suspended_node_resumes_with_one_heartbeat",
            "tests/faults/lapse.rs: node_offline_past_certificate_expiry_recovers_automatically",
            "tests/faults/lapse.rs: node_past_max_lapse_recovers_after_release",
        ],
    ),
    (
        "F-10",
        Manual("lucia-controller doctor --accept-database"),
        &[
            "tests/faults/damage.rs: f_10_damaged_export_blocks_start_until_rewritten",
            "controller/src/parts/tests/durability.rs: f_10_damaged_export_prevents_startup",
        ],
    ),
    (
        "F-11",
        Manual("a lost key: the machine is reinstalled and approved with --replaces"),
        &[
            "tests/faults/damage.rs: f_11_damaged_identity_heals_unless_key_is_damaged",
            "agent/src/identity/tests.rs: f_11_intact_key_recovers_all_other_files",
        ],
    ),
    (
        "F-12",
        Automatic,
        &[
            "tests/faults/damage.rs: f_12_only_one_of_two_controllers_writes",
            "tests/faults/takeover.rs: f_12_resumed_controller_writes_nothing_after_takeover",
            "proto/durable/src/lease/tests.rs: guarded_writes_fail_after_a_takeover",
            "proto/durable/src/lease/tests.rs: check_detects_a_takeover",
            "controller/src/parts/tests/durability.rs: a_second_controller_is_refused_naming_the_first",
        ],
    ),
    (
        "F-13",
        Automatic,
        &[
            "tests/faults/time.rs: f_13_a_partition_that_heals_is_forgotten",
            "tests/faults/time.rs: f_13_three_seconds_each_way_cost_no_heartbeat",
            "tests/faults/line.rs: f_13_agent_survives_latency_and_black_hole",
            "tests/it/lost.rs: any_request_or_answer_may_be_lost",
        ],
    ),
    (
        "F-14",
        Automatic,
        &[
            "tests/faults/time.rs: f_14_two_thousand_nodes_return_spread_out",
            "tests/it/lost.rs: node_reports_promptly_after_a_controller_outage",
        ],
    ),
    (
        "F-15",
        Automatic,
        &[
            "tests/it/renew.rs: a_node_lives_through_five_days_without_a_worker",
            "worker/src/cycle/tests/ca.rs: unreachable_ca_is_retried_with_backoff_without_loss",
            "worker/src/cycle/tests/ca.rs: bad_response_is_discarded_and_blocks_no_other_node",
        ],
    ),
    (
        "F-16",
        Automatic,
        &[
            "worker/src/directory/readers/tests.rs: unreachable_directory_is_retried_with_backoff",
            "worker/tests/directory/cycle.rs: request_waits_for_directory_then_gets_working_password",
        ],
    ),
    ("F-21", Automatic, &["worker/tests/cli.rs: run_notifies_systemd_answers_promptly_and_stops_on_sigterm"]),
    (
        "F-22",
        Automatic,
        &[
            "tests/faults/races.rs: f_22_swapping_queue_files_moves_nothing_outside",
            "tests/faults/races.rs: f_22_swapping_etc_moves_nothing_outside",
        ],
    ),
    (
        "F-24",
        Automatic,
        &[
            "tests/faults/pressure.rs: f_24_controller_survives_descriptor_exhaustion",
            "tests/faults/pressure.rs: f_24_controller_out_of_memory_keeps_its_state",
        ],
    ),
    ("F-25", Automatic, &["tests/faults/pressure.rs: f_25_guests_of_one_image_get_distinct_keys"]),
    ("F-26", Automatic, &["tests/faults/pressure.rs: f_26_simulated_controller_is_unreliable_by_default"]),
];

/// The faults that must be covered.
const REQUIRED_FAULTS: [u8; 20] = [1, 2, 3, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 21, 22, 24, 25, 26];

// spec: FT-3
#[test]
fn every_fault_has_an_existing_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let faults: Vec<String> = FAULTS.iter().map(|(fault, ..)| (*fault).to_owned()).collect();
    assert_eq!(faults, REQUIRED_FAULTS.map(|number| format!("F-{number}")));
    for (fault, ends, tests) in FAULTS {
        assert!(!tests.is_empty(), "{fault} has no test");
        assert!(!matches!(ends, Manual(act) if act.is_empty()), "{fault}");
        for test in *tests {
            let (file, function) = test.split_once(": ").unwrap();
            let text = fs::read_to_string(root.join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
            assert!(text.contains(&format!("fn {function}(")), "{fault}: {file} has no {function}");
        }
    }
}

use super::*;

fn view(more: &str, about: &str) -> NodeView {
    let text = format!(
        r#"{{"serverTime":"2026-11-29T20:00:00Z","node":{{"nodeId":"{id}","hostname":"web-1",
        "verificationCode":"1a2b-3c4d-5e6f"{more}}},"fingerprint":"{id}{id}",
        "taskId":"00000000-0000-4000-8000-000000000000",
        "orders":{{"bundleVersion":1,"rosterVersion":5,"rosterNewest":5,"asks":false}}{about}}}"#,
        id = "1a2b3c4d5e6f00000000000000000000",
    );
    lucia_proto::base::json::from_str(&text, 1 << 16, 24).unwrap()
}

const NO_SAMPLES: &str = r#","samples":[]"#;
const HEALTHY: &str =
    r#","state":"Online","lastSeenAt":"2026-11-29T19:59:50Z","certificateExpiresAt":"2026-12-06T20:00:00Z""#;

#[test]
fn each_finding_has_a_hint_and_a_summary() {
    let online = r#","state":"Online","lastSeenAt":"2026-11-29T19:59:50Z""#;
    let full = r#","samples":[{"at":"2026-11-29T19:59:50Z","memoryTotalBytes":100,"memoryAvailableBytes":9,
        "storageTotalBytes":100,"storageAvailableBytes":10,"cpuTemperatureCelsius":85.4}]"#;
    let spare = r#","samples":[{"at":"2026-11-29T19:59:50Z","memoryTotalBytes":100,"memoryAvailableBytes":11,
        "storageTotalBytes":100,"storageAvailableBytes":11,"cpuTemperatureCelsius":84.9}]"#;
    let waiting = r#","samples":[],"directory":{"state":"Waiting","message":"sssd starts"}"#;
    let disks = format!(
        r#"{spare},"usage":{{"network":[],"disks":[{{"mount":"/srv","totalBytes":9,"availableBytes":0}},
        {{"mount":"/var/mail","totalBytes":9,"availableBytes":9,"inodesPercent":90}}]}}"#
    );
    let unmeasured = format!(r#"{HEALTHY},"unmeasuredDisks":["/var/lib/pg/wal","more"]"#);
    let ignored = format!(r#"{unmeasured},"ignoredDisks":["disk.var.mail","disk.var.lib.pg.wal","disk.more"]"#);
    let busy = r#","samples":[{"at":"2026-11-29T19:59:50Z","memoryTotalBytes":100,"memoryAvailableBytes":50,
        "storageTotalBytes":100,"storageAvailableBytes":50,"cpuPercent":99.5,"loadAverage":8.5}]"#;
    let trends = format!(
        r#"{HEALTHY},"swapPercent":80,"changedThresholds":[{{"measure":"load","level":8,"seconds":0}},
        {{"measure":"swap","level":50,"seconds":0}}],"trends":{{"lasting":[{{"measure":"cpu","seconds":1800}}],
        "filling":[{{"mount":"/","secondsLeft":20000}}]}}"#
    );
    let mut shown = String::new();
    for (more, about, expected) in [
        (HEALTHY.to_owned(), NO_SAMPLES, vec![]),
        (HEALTHY.to_owned(), spare, vec![]),
        (
            format!(r#"{online},"certificateExpiresAt":"2026-12-04T19:59:59Z""#),
            NO_SAMPLES,
            vec!["lucia-enrollment-worker status"],
        ),
        (
            format!(r#"{online},"certificateExpiresAt":"2026-11-29T19:00:00Z""#),
            NO_SAMPLES,
            vec!["luciactl nodes release-lapse web-1"],
        ),
        (online.to_owned(), NO_SAMPLES, vec!["lucia-enrollment-worker pending"]),
        (
            r#","state":"Stale","lastSeenAt":"2026-11-29T19:00:00Z","certificateExpiresAt":"2026-12-06T20:00:00Z""#
                .to_owned(),
            NO_SAMPLES,
            vec!["1 h"],
        ),
        (
            r#","state":"AwaitingHeartbeat","certificateExpiresAt":"2026-12-06T19:53:59Z""#.to_owned(),
            NO_SAMPLES,
            vec![""],
        ),
        (HEALTHY.to_owned(), full, vec!["90 %", "91 %", "85 °C"]),
        (HEALTHY.to_owned(), busy, vec![]),
        (trends, busy, vec!["6 h", "99 %", "alerts rules web-1", "80 %"]),
        (unmeasured, &disks, vec!["/srv", "/var/mail", "/var/lib/pg/wal", "disk.more="]),
        (ignored, &disks, vec!["web-1 disk.srv=ignore"]),
        (format!(r#"{HEALTHY},"stalledUpdate":"shop""#), NO_SAMPLES, vec!["shop"]),
        (format!(r#"{HEALTHY},"usageUnknown":true"#), NO_SAMPLES, vec!["lxcfs"]),
        (HEALTHY.to_owned(), waiting, vec!["sssd starts"]),
        (format!(r#"{HEALTHY},"newHostname":"web-2""#), NO_SAMPLES, vec!["luciactl nodes rename web-1 web-2"]),
        (format!(r#"{HEALTHY},"directory":"Failed""#), NO_SAMPLES, vec!["lucia-node-agent why"]),
        (format!(r#"{HEALTHY},"failedUnits":2"#), NO_SAMPLES, vec!["luciactl services web-1"]),
        (format!(r#"{HEALTHY},"systemdUnreachable":true"#), NO_SAMPLES, vec!["dbus"]),
        (format!(r#"{HEALTHY},"hasInvalidPolicy":true"#), NO_SAMPLES, vec!["policy show"]),
        (format!(r#"{HEALTHY},"rejectedCloneAddress":"192.0.2.7""#), NO_SAMPLES, vec!["192.0.2.7"]),
        (format!(r#"{HEALTHY},"failedUnits":0"#), NO_SAMPLES, vec![]),
    ] {
        let why = Diagnosis::from_view(&view(&more, about), &[]);
        let text: Vec<String> = why.findings.iter().map(ToString::to_string).collect();
        assert_eq!(text.len(), expected.len(), "{text:?}");
        assert!(text.iter().zip(&expected).all(|(text, expected)| text.contains(expected)), "{text:?}");
        assert_eq!((why.is_healthy(), why.problem_summaries().len()), (expected.is_empty(), expected.len()));
        for (short, text) in why.problem_summaries().iter().zip(&text) {
            shown.push_str(&format!("{short}\n    {text}\n"));
        }
    }
    expect_test::expect_file!["snapshots/why.txt"].assert_eq(&shown);
}

#[test]
fn barred_node_is_not_expected_to_take_orders() {
    let why = Diagnosis::from_view(&view(&HEALTHY.replace("Online", "Barred"), NO_SAMPLES), &[]);
    assert_eq!(why.orders, Readiness::Gone);
}

#[test]
fn failed_update_check_is_a_finding_while_online() {
    let text = |node: &str, state: &str, message: &str| {
        let updates = format!(r#""state":"{state}","count":3,"securityCount":1,"restartRequired":false{message}"#);
        let why = Diagnosis::from_view(&view(node, &format!(r#"{NO_SAMPLES},"updates":{{{updates}}}"#)), &[]);
        why.findings.iter().map(ToString::to_string).collect::<String>()
    };
    let message = r#","message":"run `dpkg --configure -a`""#;
    for (message, hint) in [(message, "dpkg --configure -a"), ("", "lucia-node-agent check-updates")] {
        let text = text(HEALTHY, "Failed", message);
        assert!(text.contains(hint) && text.ends_with("luciactl updates check web-1"), "{text}");
    }
    assert_eq!(text(HEALTHY, "Idle", message), "");
    assert!(!text(&HEALTHY.replace("Online", "Left"), "Failed", message).contains("dpkg"));
}

fn draft_with(kind: &str, member: &str) -> DraftLine {
    let id = "1a2b3c4d5e6f00000000000000000000";
    let text = format!(
        r#"{{"code":"1a2b-3c4d-5e6f","intent":"{id}{id}","kind":"{kind}","owner":"{id}","signers":[],
        "state":"running","at":"2026-11-29T19:00:00Z","draftedBy":"owner:alice",{}}}"#,
        member.replace("NODE", &format!(r#""nodeId":"{id}""#))
    );
    lucia_proto::base::json::from_str(&text, 4096, 8).unwrap()
}

#[test]
fn running_update_is_mentioned_before_the_node_reports_it() {
    let view = view(HEALTHY, NO_SAMPLES);
    let is_mentioned = |(kind, stage)| {
        let draft = draft_with(kind, &format!(r#""stages":[{{NODE,"stage":"{stage}"}}]"#));
        describe_agent_trial(&view.node, &[draft], view.server_time).is_some()
    };
    let cases = [("update-agent", "running"), ("update-agent", "failed"), ("exec", "running")];
    assert_eq!(cases.map(is_mentioned), [true, false, false]);
}

#[test]
fn only_the_same_job_clears_its_failure() {
    let job =
        |(kind, about, stage)| draft_with(kind, &format!(r#""about":"{about}","stages":[{{NODE,"stage":"{stage}"}}]"#));
    let view = view(HEALTHY, NO_SAMPLES);
    for (kind, later, count) in
        [("exec", "backup", 0), ("exec", "other", 1), ("restart-service", "other", 1), ("restart", "other", 0)]
    {
        let drafts = [(kind, later, "done"), (kind, "backup", "failed")].map(job);
        let failed = crate::api::alerts::findings::failed_jobs_by_node(&drafts, view.server_time);
        assert_eq!(failed.len(), count, "{kind} {later}");
    }
}

#[test]
fn later_job_of_its_kind_clears_a_refusal() {
    let answer =
        |kind, refused| draft_with(kind, &format!(r#""outcomes":[{{NODE,"at":"2026-11-29T19:30:00Z"{refused}}}]"#));
    let refusal = format!(r#","refused":"{}""#, OrderCode::SecondOwnerNeeded.as_str());
    let (accepted, refused) = (|kind| answer(kind, ""), |kind| answer(kind, &refusal));
    let is_cleared = |newest_first: [DraftLine; 2]| refused_orders_by_node(&newest_first).is_empty();
    assert!(is_cleared([accepted("exec"), refused("exec")]));
    assert!(is_cleared([accepted("clone-decision"), refused("clone-decision")]));
    assert!(!is_cleared([refused("exec"), accepted("exec")]));
    assert!(!is_cleared([accepted("restart"), refused("exec")]));
    assert!(!is_cleared([accepted("ssh-key"), refused("ssh-key")]), "it may be about another key");
    assert!(is_cleared([accepted("rename"), refused("rename")]));
    let at = r#"NODE,"at":"2026-11-29T19:30:00Z""#;
    let only_worker_accepts = draft_with("rename", &format!(r#""outcomes":[{{{at}}},{{{at}{refusal}}}]"#));
    let still_refused = refused_orders_by_node(&[only_worker_accepts, refused("rename")]);
    assert_eq!(still_refused.values().flatten().count(), 2);
}

#[test]
fn refused_orders_are_reported_except_repeats() {
    let node = "1a2b3c4d5e6f00000000000000000000";
    let draft = |outcomes: &str| -> DraftLine {
        let text = format!(
            r#"{{"code":"1a2b-3c4d-5e6f","intent":"{node}{node}","kind":"ssh-key","owner":"{node}","signers":[],
            "state":"refused","at":"2026-11-29T19:00:00Z","draftedBy":"owner:alice","outcomes":[{outcomes}]}}"#
        );
        lucia_proto::base::json::from_str(&text, 4096, 8).unwrap()
    };
    let outcome = |node: &str, refused: &str| format!(r#"{{"nodeId":"{node}","at":"2026-11-29T19:30:00Z"{refused}}}"#);
    let other = "0".repeat(32);
    for (outcomes, refused) in [
        (outcome(node, r#","refused":"kind_forbidden""#), Some(OrderCode::KindForbidden)),
        (outcome(node, r#","refused":"already_done""#), None),
        (outcome(node, r#","refused":"older_revision""#), None),
        (outcome(node, r#","refused":"no_freshness""#), None),
        (outcome(node, ""), None),
        (outcome(&other, r#","refused":"kind_forbidden""#), None),
    ] {
        let why = Diagnosis::from_view(&view(HEALTHY, NO_SAMPLES), &[draft(&outcomes)]);
        assert_eq!(why.refused.iter().map(|order| order.refused).next(), refused, "{outcomes}");
        assert_eq!((why.is_healthy(), why.problem_summaries().is_empty()), (refused.is_none(), refused.is_none()));
    }
    assert_eq!((percent_used(100, 25), percent_used(0, 0), percent_used(1, 2)), (Some(75), None, Some(0)));
    let mut frozen = view(HEALTHY, NO_SAMPLES);
    frozen.node.frozen = true;
    assert!(!Diagnosis::from_view(&frozen, &[]).is_healthy());
    assert_eq!(Diagnosis::from_view(&frozen, &[]).problem_summaries().len(), 1);
}

#[test]
fn pending_order_is_reported_but_is_no_finding() {
    let mut view = view(HEALTHY, NO_SAMPLES);
    assert_eq!(Diagnosis::from_view(&view, &[]).describe_pending_orders(), None);
    let status = view.orders.as_mut().unwrap();
    status.waiting = vec!["1a2b-3c4d-5e6f".parse().unwrap()];
    let why = Diagnosis::from_view(&view, &[]);
    assert!(why.is_healthy() && why.describe_pending_orders().unwrap().contains("1a2b-3c4d-5e6f"));
    view.orders.as_mut().unwrap().waiting.push("0a2b-3c4d-5e6f".parse().unwrap());
    assert!(
        Diagnosis::from_view(&view, &[]).describe_pending_orders().unwrap().contains("1a2b-3c4d-5e6f, 0a2b-3c4d-5e6f")
    );
    // A frozen node shows only the pending decision.
    view.node.frozen = true;
    assert_eq!(Diagnosis::from_view(&view, &[]).describe_pending_orders(), None);
}

#[test]
fn unfinished_removal_is_reported_before_the_node_can_get_it() {
    let mut view = view(HEALTHY, NO_SAMPLES);
    view.orders.as_mut().unwrap().decision = Some("1a2b-3c4d-5e6f".parse().unwrap());
    let is_reported = |kind| {
        let drafts = [draft_with(kind, r#""outcomes":[]"#)];
        Diagnosis::from_view(&view, &drafts).describe_pending_orders().is_some()
    };
    assert_eq!(["remove-identity", "clone-decision"].map(is_reported), [true, false]);
}

#[test]
fn node_has_time_to_report_a_new_roster() {
    let mut view = view(HEALTHY, NO_SAMPLES);
    // A new certificate has a grace period of its own.
    view.node.certificate_expires_at = view.node.certificate_expires_at.map(|at| at.minus(Duration::from_secs(3600)));
    let now = view.server_time.secs();
    for (changed_at, is_healthy) in [(now, true), (now - 70, true), (now - 120, false), (now + 3600, false)] {
        view.orders.as_mut().unwrap().roster_newest = changed_at;
        assert_eq!(Diagnosis::from_view(&view, &[]).is_healthy(), is_healthy, "{changed_at} at {now}");
    }
}

#[test]
fn paused_orders_are_the_last_finding() {
    let mut view = view(HEALTHY, NO_SAMPLES);
    assert_eq!(
        (Diagnosis::from_view(&view, &[]).orders, Diagnosis::from_view(&view, &[]).is_healthy()),
        (Readiness::FreshBeforeRestart, true)
    );
    view.orders.as_mut().unwrap().asks = true;
    view.node.certificate_expires_at = None;
    let findings = Diagnosis::from_view(&view, &[]).findings;
    let [Finding::NoCertificate, Finding::NoOrders(Readiness::AwaitingWorkerTime, why)] = findings.as_slice() else {
        panic!("{findings:?}")
    };
    assert_eq!(Some(why), Readiness::AwaitingWorkerTime.describe_problem().as_ref());
    // An agent that does not report order support, and one that has sent no heartbeat.
    view.orders = None;
    assert_eq!(Diagnosis::from_view(&view, &[]).findings.len(), 2);
    view.node.state = Liveness::AwaitingHeartbeat;
    let findings = Diagnosis::from_view(&view, &[]).findings;
    assert_eq!(findings, [Finding::NeverSeen, Finding::NoCertificate]);
}

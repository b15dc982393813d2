//! What a helper gets, and what follows from each of its answers.

use tokio::time::timeout;

use super::*;
use crate::join_tokens::read_all_files;

/// A helper that makes a key, and a certificate for it with this common name.
fn own_key_helper(name: &str, with_key: bool) -> String {
    format!(
        r#"openssl req -x509 -newkey rsa:2048 -nodes -CA ca.pem -CAkey ca.key -subj /CN={name} -keyout own.key -out own.pem 2>/dev/null
        jq -n --rawfile key own.key --rawfile certificate own.pem --rawfile ca ca.pem \
          '{{$certificate, $ca, key: (if {with_key} then $key else "" end)}}'"#
    )
}

fn assert_has_certificate(site: &Site, machine: &Machine) {
    let script = format!(
        r#"openssl verify -CAfile {:?} certificate.pem; grep -q 'BEGIN RSA PRIVATE KEY' private.pem
        [ "$(openssl x509 -in certificate.pem -pubkey -noout)" = "$(openssl pkey -in private.pem -pubout)" ]
        stat -c %a private.pem certificate.pem ca.pem"#,
        site.world.path("site/ca.pem")
    );
    assert_eq!(sh(&machine.path("/credentials/current"), &script), "certificate.pem: OK\n600\n644\n644\n");
}

#[tokio::test(start_paused = true)]
async fn failing_or_deferring_helper_spends_no_use() {
    let site = Site::with_server_jwts(1);
    let machine = site.machine(1);
    for (script, reason) in [
        ("echo '{}'; exit 3", "status 3"),
        ("true", "nothing"),
        ("echo '{'", "invalid JSON"),
        (r#"echo '{"defer": "yes"}'"#, "wrong type"),
        ("yes", "1 MiB"),
        (r#"echo '{"defer": true, "DEFER": false}'"#, "twice"),
        (r#"echo '{"configuration": {"a": "b\nc=d"}}'"#, "configuration"),
        (r#"echo '{"action_policies": {"../a.policy": ""}}'"#, "action_policies"),
        (r#"echo '{"key": "x"}'"#, "key needs"),
        (r#"echo '{"defer": true, "shutdown": true, "msg": "not in the inventory"}'"#, "not in the inventory"),
    ] {
        site.set_helper(script);
        site.join_until(&machine, reason).await;
        assert_eq!((site.world.token_uses(), site.world.phase(&machine.id())), (0, None), "{script}");
    }
    let before = site.helper_inputs().len();
    assert!(timeout(3 * MINUTE, machine.join_provisioned(&site.token)).await.is_err());
    assert!(site.helper_inputs().len() - before <= 8, "it backs off");

    // The largest output is more than a stranger may be sent, so it arrives with the fetch that ends `join`.
    site.set_helper(r#"printf '{"opa_policies": {"a.rego": "%s"}}' "$(head -c 1048500 /dev/zero | tr '\0' x)""#);
    machine.join_provisioned(&site.token).await.unwrap();
    machine.renew_credentials(false).await.unwrap();
    assert_eq!((credential(&machine, "policies/rego/a.rego").len(), site.reason(&machine)), (1_048_500, None));
}

#[tokio::test(start_paused = true)]
async fn slow_helpers_are_limited_and_hold_up_nothing_else() {
    let site = Site::with_server_jwts(9);
    site.set_helper("sleep 60");
    let machines: Vec<_> = (1..=5).map(|number| site.machine(number)).collect();
    let others = async {
        while site.helper_inputs().len() < 4 {
            sleep(Duration::from_millis(500)).await;
        }
        sleep(Duration::from_secs(3)).await;
        assert!(site.helper_inputs().len() == 4 || machines.iter().any(|machine| site.reason(machine).is_some()));
        let token = site.world.create_token(201, 1, 600 * MINUTE);
        Machine::running(&site.world, 9, "web-1").join_with(&token).await.unwrap();
        while !machines.iter().any(|machine| site.reason(machine).is_some_and(|reason| reason.contains("10 s"))) {
            sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::select! {
        _ = join_all(machines.iter().map(|machine| machine.join_provisioned(&site.token))) => panic!("a join ended"),
        () = others => assert_eq!(site.world.token_uses(), 1),
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_stands_until_an_owner_admits_the_machine() {
    let site = Site::with_server_jwts(1);
    let mut machine = site.machine(1);
    site.set_helper(r#"echo '{"Shutdown": true, "Msg": "unknown serial number"}'"#);
    site.join_until(&machine, "unknown serial number").await;
    assert_eq!(site.world.phase(&machine.id()), Some(MachinePhase::Discovered));
    machine.join_provisioned("a.b.c").await.unwrap_err();
    assert!(
        site.world.controller().onboarding_view().machines[0].message.as_ref().unwrap().as_str().contains("serial")
    );

    site.set_helper(ACCEPT);
    site.world.restart_worker();
    site.world.restart_controller().await;
    site.join_until(&machine, "unknown serial number").await;
    assert_eq!((site.helper_inputs().len(), site.world.token_uses()), (1, 0));

    site.approve(&mut machine, "edge-1", None).await;
    site.world.controller().tick();
    assert_eq!(site.reason(&machine), None);
    assert_eq!(machine.renew_credentials(false).await.unwrap(), Renewed);
}

#[tokio::test(start_paused = true)]
async fn revocation_or_owner_removal_wins_against_a_running_helper() {
    for end_token in [Site::revoke_issuer, |site: &Site| site.world.remove_owner(&alice())] {
        let site = Site::with_server_jwts(1);
        let machine = site.machine(1);
        site.set_helper("until [ -e revoked ]; do sleep 0.1; done; echo '{}'");
        let revoke = async {
            while site.helper_inputs().is_empty() {
                sleep(Duration::from_millis(500)).await;
            }
            end_token(&site);
            fs::write(site.world.path("site/revoked"), "").unwrap();
        };
        let (joined, ()) = tokio::join!(machine.join_provisioned(&site.token), revoke);
        assert!(joined.unwrap_err().is::<TokenRefused>() && site.world.token_uses() == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn taken_or_denied_name_does_not_reach_the_helper() {
    let site = Site::new(SEEDS[0], 5);
    site.issue_server_jwts("cert-deny-list = ['^edge-2\\.']");
    site.node(1).await;
    let denied = site.machine(2).join_provisioned(&site.token).await.unwrap_err();
    assert!(denied.to_string().contains("identity: "), "{denied}");
    let twin = Machine::running(&site.world, 3, "edge-1");
    site.join_until(&twin, "taken").await;
    assert_eq!((site.world.phase(&twin.id()), site.helper_inputs().len()), (Some(MachinePhase::Discovered), 1));
}

#[tokio::test(start_paused = true)]
async fn abandoned_runs_count_against_the_hourly_limit() {
    let site = Site::with_server_jwts(1);
    let machine = site.node(1).await;
    site.set_helper("sleep 0.2; echo '{}'");
    for runs in 2..=20 {
        let has_started = async {
            while site.helper_inputs().len() < runs {
                sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            biased;
            () = has_started => {}
            renewed = machine.renew_credentials(true) => drop(renewed.unwrap()),
        }
    }
    assert!(machine.renew_credentials(true).await.is_err() && site.helper_inputs().len() == 20);
}

mod system {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn helpers_own_key_arrives_and_wrong_certificates_are_refused() {
        let site = Site::with_certificates();
        site.set_helper(&own_key_helper("edge-1.example.org", true));
        let machine = site.node(1).await;
        assert_has_certificate(&site, &machine);
        let secret = fs::read_to_string(site.world.path("site/own.key")).unwrap().lines().nth(10).unwrap().to_owned();
        let stored = ["controller", "worker"].into_iter().flat_map(|dir| read_all_files(&site.world.path(dir)));
        assert!(!String::from_utf8_lossy(&stored.flatten().collect::<Vec<_>>()).contains(&secret));

        let before = read_all_files(&machine.path("/credentials/current"));
        let expired = r#"jq -r .csr.csr input | openssl x509 -req -CA ca.pem -CAkey ca.key -days 0 -out old.pem 2>/dev/null
            jq -n --rawfile certificate old.pem --rawfile ca ca.pem '{$certificate, $ca}'"#;
        for helper in [
            own_key_helper("edge-2.example.org", true),
            own_key_helper("edge-1.example.org -addext subjectAltName=DNS:edge-2.example.org", true),
            own_key_helper("edge-1.example.org", false),
            expired.to_owned(),
            ACCEPT.to_owned(),
        ] {
            site.set_helper(&helper);
            let error = machine.renew_credentials(true).await.unwrap_err().to_string();
            assert!(
                error.contains(if helper == ACCEPT { "no certificate" } else { "refused the certificate" }),
                "{error}"
            );
            assert_eq!(read_all_files(&machine.path("/credentials/current")), before);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refused_token_is_not_saved() {
        let site = Site::with_certificates();
        let mut machine = site.machine(1);
        machine.join_provisioned("a.b.c").await.unwrap_err();
        site.approve(&mut machine, "edge-1", None).await;
        assert_eq!(machine.renew_credentials(false).await.unwrap(), Renewed);
    }

    #[tokio::test(start_paused = true)]
    async fn shell_helper_signs_the_machines_request() {
        let site = Site::with_certificates();
        let machine = site.node(1).await;
        assert_has_certificate(&site, &machine);
        let [input] = &site.helper_inputs()[..] else { panic!("{:?}", site.helper_inputs()) };
        assert!(input.as_object().unwrap().keys().eq(["csr", "ed25519_pubkey", "identity", "inventory", "jwt"]));
        assert_eq!(
            input["jwt"],
            json!({"purpose": "choria_provisioning", "ou": "choria", "extensions": {"site": "lab"}})
        );
        assert_eq!((&input["identity"], &input["ed25519_pubkey"]), (&json!("edge-1.example.org"), &Value::Null));
        assert!(input["csr"]["ssldir"].as_str().unwrap().ends_with("/credentials/current"));
        let inventory: Value = serde_json::from_str(input["inventory"].as_str().unwrap()).unwrap();
        assert!(inventory["facts"]["interfaces"].is_array() && inventory["agents"].is_array());
    }
}

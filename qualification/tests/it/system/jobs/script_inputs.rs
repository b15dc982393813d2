//! Arguments, secrets and private scripts, and what the controller learns of them.

use lucia_qualification::quickstart::Quickstart;

use super::owner::{assert_ends, exec, luciactl_line, on_both_suites, order};
use super::stack_owners::{MARKER, add_owner, assert_controller_has_no_marker, luciactl, run_as};
use crate::fleet::{assert_exit, eventually, sh};

const WAIT: &str = "until rm /run/go 2>/dev/null; do sleep 0.1; done";

/// Orders a script as alice, with the marker in `$M` and `$TOKEN`, and returns its code.
fn order_with_marker(fleet: &Quickstart, words: &str) -> String {
    let line = luciactl_line(&format!("exec 'web-*' --yes --no-wait {words} 2>/dev/null"));
    run_as(fleet, "alice", 0, &format!("export TOKEN=$M; {line}")).trim().to_owned()
}

fn inputs_arrive_as_they_are(fleet: &Quickstart) {
    let words = ["", " two  words ", "$(id) `id` *", "a\nb", "--json", "'\"\\"];
    let options = ["--env", "REGION= $HOME\n=", "-c", r#"printf '[%s]' "$REGION" "$@""#, "--"];
    let expected = format!("[ $HOME\n=][{}]", words.join("]["));
    for user in ["root", "nobody"] {
        let code = order(fleet, &format!("exec --label env!=prod --user {user}"), &[&options[..], &words].concat());
        assert_eq!(assert_ends(fleet, &code, "done 0", "")["output"], expected);
    }
    run_as(fleet, "alice", 0, r#"echo 'echo "saved $1 $A"' >greet.sh"#);
    luciactl(fleet, "alice", 0, "orders script save greet greet.sh");
    assert_ends(fleet, &order(fleet, "exec web-1 --script greet", &["--env", "A=b", "--", "a"]), "done 0", "saved a b");
    luciactl(
        fleet,
        "alice",
        0,
        r#"exec web-1 --every 1m --name greet --yes -c 'echo $1$A >/run/greeted' --env A=b -- a"#,
    );
}

fn secret_is_masked_and_in_no_list(fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    let halves = "printf %s ${TOKEN%-*}; sleep 1.5; echo -${TOKEN##*-}";
    let script = format!("echo $TOKEN >/run/seen; {halves}; touch /run/begun; {WAIT}; yes $TOKEN | head -n 20000");
    let code = order_with_marker(fleet, &format!("--secret-env TOKEN -c '{script}'"));
    eventually(server, "test -e /run/begun");
    assert_eq!(sh(server, "cat /run/seen").trim(), MARKER);
    let lists = sh(server, &format!("ps axww; systemctl show lucia-exec-{code}; journalctl -a; touch /run/go"));
    assert!(lists.contains("MemoryMax=") && !lists.contains(MARKER));
    assert_ends(fleet, &code, "done 0", " bytes left out]");
    assert_eq!(luciactl(fleet, "alice", 0, &format!("orders result {code} --raw 2>/dev/null")), "***\n".repeat(20_001));

    // A long script and its secrets are two files.
    run_as(fleet, "alice", 0, "{ yes '#' | head -n 9000; echo 'echo ${#TOKEN} $TOKEN'; } >long.sh");
    let code = order_with_marker(fleet, "long.sh --secret-env TOKEN --user nobody");
    assert_ends(fleet, &code, "done 0", &format!("{} ***\n", MARKER.len()));
}

fn only_owners_read_a_private_script(fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    add_owner(fleet, "bob");
    sh(server, "rm /run/begun; lucia-node-agent policy two-owners exec");
    let script = format!("echo $M; sleep 1.5; touch /run/begun; {WAIT}; seq 20000; echo end of $M; exit 3");
    let code = order_with_marker(fleet, &format!("--private -c \"{script}\""));
    assert!(luciactl(fleet, "bob", 0, &format!("sign {code} --yes")).contains(&format!("| echo {MARKER};")));
    eventually(server, "test -e /run/begun");
    assert!(!luciactl(fleet, "bob", 2, &format!("orders result {code}")).contains(MARKER));
    sh(server, "touch /run/go; lucia-node-agent policy allow exec");
    assert_ends(fleet, &code, "done 3", &format!("end of {MARKER}\n"));
    assert!(luciactl(fleet, "bob", 1, &format!("orders result {code}")).contains(&format!("| {MARKER}\n")));
    add_owner(fleet, "carol");
    assert!(!luciactl(fleet, "carol", 1, &format!("orders result {code}")).contains(MARKER));

    let both = order_with_marker(fleet, "--private --secret-env TOKEN -c 'echo ${#TOKEN} $TOKEN; test -e /run/fixed'");
    let masked = format!("{} ***\n", MARKER.len());
    assert_ends(fleet, &both, "done 1", &masked);
    sh(server, "touch /run/fixed");
    let retry = |user, status| {
        let line = luciactl_line(&format!("orders retry {both}")).replace("exec timeout 240", "");
        run_as(fleet, user, status, &format!("(sleep 3; echo yes) | SHELL=/bin/sh script -qec '{line}' /dev/null"))
    };
    assert!(retry("bob", 75).contains("same issuer"));
    assert!(retry("alice", 0).contains(masked.trim()));
}

#[test]
fn scripts_take_inputs_and_the_controller_learns_no_secret() {
    on_both_suites("inputs", 1, |fleet| {
        inputs_arrive_as_they_are(fleet);
        secret_is_masked_and_in_no_list(fleet);
        only_owners_read_a_private_script(fleet);
        assert_ends(fleet, &exec(fleet, "", "echo readable-output"), "done 0", "readable-output");
        assert_controller_has_no_marker(fleet, "readable-output");
        let server = &fleet.servers["web-1"];
        assert_exit(1, server, &format!("grep -rF {MARKER} /var/lib/lucia"));
        eventually(server, "grep -x ab /run/greeted");
    });
}

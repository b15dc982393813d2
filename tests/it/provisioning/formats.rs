//! Choria's formats, against its own library and against openssl.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::Stdio;

use lucia_choria::csr::{self, CsrError};
use lucia_choria::deny_list::DenyList;
use lucia_choria::encrypted_key::KeyExchange;
use lucia_choria::helper::{HelperInput, HelperOutput};
use lucia_choria::provisioning_token::ProvisioningToken;
use lucia_choria::server_token::{DEFAULT_VALIDITY, ServerTokenSigner};
use lucia_daemon::clock::now;
use lucia_proto::base::pem;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::provisioning::{MachineKeys, Model, ProvisioningChallenge, SignedNonce};
use lucia_tests::programs::Scratch;
use lucia_worker::config::Settings;
use serde_json::json;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const IDENTITY: &str = "edge-1.example.org";

fn issue(signer: &ServerTokenSigner, helper: &Value, validity: Duration, now: UnixTime) -> String {
    let helper = HelperOutput::parse(helper.to_string().as_bytes()).unwrap();
    signer.issue(&IDENTITY.parse().unwrap(), &public_key(&"33".repeat(32)), &helper, validity, now).unwrap().jwt
}

fn signer(key: &str, chain: Option<&str>) -> ServerTokenSigner {
    ServerTokenSigner::new(SigningKey::parse(key).unwrap(), chain, now()).unwrap()
}

/// Returns a directory with `issuer.seed`, `issuer.pub`, `rsa.key`, `rsa.pub` and `rsa.crt`.
fn key_files() -> Scratch {
    let dir = Scratch::new("choria").unwrap();
    fs::write(dir.path().join("issuer.seed"), ISSUER_SEED).unwrap();
    fs::write(dir.path().join("issuer.pub"), public_key(ISSUER_SEED)).unwrap();
    sh(
        dir.path(),
        "openssl genrsa -traditional -out rsa.key 2048; openssl pkey -in rsa.key -pubout -out rsa.pub
        openssl req -x509 -key rsa.key -subj /CN=issuer -out rsa.crt",
    );
    dir
}

#[test]
fn claims_merge_in_the_references_order() {
    let (signer, now) = (signer(SIGNING_SEED, None), UnixTime::from_secs(1_800_000_000));
    let provider = json!({"plugin.security.provider": "choria"});
    let listed = json!({"plugin.security.provider": "choria", "collectives": " a, b ,"});
    let after = |seconds: u64| json!(now.secs() + seconds);
    let chosen = |claims| json!({"configuration": listed, "server_claims": claims});
    for (helper, claim, expected) in [
        (json!({}), "ou", json!("choria")),
        (chosen(json!({"ou": "lab"})), "ou", json!("lab")),
        (json!({"configuration": null}), "collectives", json!(["mcollective"])),
        (json!({"configuration": provider}), "collectives", json!(["choria"])),
        (chosen(json!({"collectives": []})), "collectives", json!(["a", "b"])),
        (chosen(json!({"collectives": ["c"]})), "collectives", json!(["c"])),
        (json!({}), "exp", after(5 * 3600)),
        (chosen(json!({"exp": after(3601)})), "exp", after(3601)),
        (chosen(json!({"exp": after(3600)})), "exp", after(5 * 3600)),
        (chosen(json!({"exp": 157_680_000})), "exp", after(5 * 3600)),
        (chosen(json!({"exp": "soon"})), "exp", after(5 * 3600)),
        (json!({}), "permissions", Value::Null),
        (
            chosen(json!({"permissions": {"governor": true, "org_admin": true}})),
            "permissions",
            json!({"governor": true}),
        ),
        (chosen(json!({"Exp": after(3601)})), "exp", after(3601)),
        (chosen(json!({"Permissions": {"Streams": true}})), "permissions", json!({"streams": true})),
        (json!({}), "pub_subjects", Value::Null),
        (chosen(json!({"additional_publish_subjects": ["x"]})), "pub_subjects", json!(["x"])),
        (chosen(json!({"identity": "other"})), "identity", json!(IDENTITY)),
        (chosen(json!({"iss": "other"})), "iss", json!("Choria Provisioner")),
    ] {
        assert_eq!(claims_of(&issue(&signer, &helper, 5 * HOUR, now))[claim], expected, "{helper}");
    }
    assert_eq!(claims_of(&issue(&signer, &json!({}), HOUR, now))["exp"], after(DEFAULT_VALIDITY.as_secs()));
}

#[test]
fn members_without_effect_are_named_for_the_log() {
    let output = br#"{"upgrade": "2", "ssldir": "", "new": [1], "ca": "x", "msg": null, "configuration": {"a": null}}"#;
    assert_eq!(HelperOutput::parse(output).unwrap().ignored_members(), ["upgrade", "ca", "new"]);
}

#[test]
fn no_claim_may_appear_twice() {
    for (claims, is_valid) in [
        (r#"{"exp": 1, "permissions": null}"#, true),
        ("null", true),
        (r#"{"exp": 1, "exp": 2}"#, false),
        (r#"{"exp": 1, "Exp": 2}"#, false),
        (r#"{"permissions": {"streams": false, "streams": true}}"#, false),
    ] {
        let output = format!(r#"{{"server_claims": {claims}}}"#);
        assert_eq!(HelperOutput::parse(output.as_bytes()).is_ok(), is_valid, "{claims}");
    }
}

#[test]
fn deny_list_adds_to_the_defaults_unless_replaced() {
    let patterns = ["/^db-/".to_owned(), "ADMIN".to_owned()];
    let names = ["a.privileged.mcollective", "a.CHORIA", "db-1.example.org", "x-admin-1", "old-db-1", "a.choria.org"];
    let denied = |replace| names.map(|name| DenyList::new(&patterns, replace).unwrap().denies(name));
    assert_eq!(denied(false), [true, true, true, true, false, false]);
    assert_eq!(denied(true), [false, false, true, true, false, false]);
}

#[test]
fn invalid_settings_stop_the_start() {
    let is_valid = |lines: &str| {
        let text = format!("controller-user = 1\ngroup = 1\n[provisioning]\n{lines}");
        Settings::parse(&text).and_then(Settings::validate_and_resolve).is_ok()
    };
    assert!(["", "pki = true", "ed25519 = true\njwt-signing-key = '/a'"].into_iter().all(is_valid));
    for lines in [
        "ed25519 = true\npki = true\njwt-signing-key = '/a'",
        "ed25519 = true",
        "ed25519 = true\njwt-signing-key = 'a'",
        "pki = true\njwt-signing-token = '/a'",
        "cert-deny-list = ['(']",
        "server-jwt-validity = '1y'",
        "domain = 'a b'",
    ] {
        assert!(!is_valid(lines), "{lines}");
    }
}

#[test]
fn invalid_response_is_refused_with_the_fields_name() {
    let (nonce, identity) = ("a".repeat(32).parse().unwrap(), IDENTITY.parse().unwrap());
    let challenge = ProvisioningChallenge { nonce, identity, model: Some(Model::Ed25519) };
    let key = SigningKey::parse(SIGNING_SEED).unwrap();
    let (proof, ecdh_public) =
        (key.sign_nonce(&challenge.nonce).unwrap(), KeyExchange::generate().unwrap().public_key().to_owned());
    let good = MachineKeys { directory: "/a".parse().unwrap(), ecdh_public, ed25519: Some(proof.clone()), csr: None };
    let check = |keys: &MachineKeys| {
        HelperInput::new(&challenge, Some(keys), &(), None).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(check(&good), Ok(()));
    let with_proof = |proof| MachineKeys { ed25519: Some(proof), ..good.clone() };
    for (keys, field) in [
        (with_proof(key.sign_nonce(&"b".repeat(32).parse().unwrap()).unwrap()), "ed25519.signature"),
        (with_proof(SignedNonce { public_key: public_key(ISSUER_SEED), ..proof.clone() }), "ed25519.signature"),
        (with_proof(SignedNonce { signature: "zz".to_owned(), ..proof.clone() }), "ed25519.signature"),
        (with_proof(SignedNonce { public_key: "ab".repeat(31), ..proof.clone() }), "ed25519.public_key"),
        (MachineKeys { ecdh_public: "00".repeat(32), ..good.clone() }, "ecdh_public"),
        (MachineKeys { directory: "/a;reboot".parse().unwrap(), ..good.clone() }, "directory"),
        (MachineKeys { ed25519: None, ..good.clone() }, "ed25519 and csr"),
        (MachineKeys { csr: Some(String::new()), ..good.clone() }, "ed25519 and csr"),
    ] {
        assert!(check(&keys).is_err_and(|error| error.starts_with(field)), "{keys:?}");
    }
}

mod system {
    use super::*;

    #[test]
    fn tokens_from_choria_verify_with_each_form_of_key() {
        let peer = Peer::built();
        let dir = key_files();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        for (private, public) in [("issuer.seed", "issuer.pub"), ("rsa.key", "rsa.pub"), ("rsa.key", "rsa.crt")] {
            let text = peer.run(&["provisioning", dir.path().join(private).to_str().unwrap(), "1h"]).unwrap();
            let (token, key) =
                (ProvisioningToken::parse(&text).unwrap(), IssuerKey::from_file_text(&(read(public) + "\n")).unwrap());
            assert!(token.is_signed_by(&key) && token.is_valid_at(now()), "{public}");
            let (start, end, second) = (token.not_before.unwrap(), token.expires_at.unwrap(), Duration::from_secs(1));
            let times =
                [start.minus(61 * second), start.minus(60 * second), end.plus(59 * second), end.plus(60 * second)];
            assert_eq!(times.map(|at| token.is_valid_at(at)), [false, true, true, false]);
            assert_eq!(key.to_string().parse(), Ok(key));
        }
        let rsa = IssuerKey::from_file_text(&read("rsa.pub")).unwrap();
        for bits in ["384", "512"] {
            sh(dir.path(), &format!("printf text | openssl dgst -sha{bits} -sign rsa.key -out signature"));
            assert!(rsa.has_signed(&format!("RS{bits}"), b"text", &fs::read(dir.path().join("signature")).unwrap()));
        }
        let short = sh(dir.path(), "openssl genrsa 2040 | openssl pkey -pubout");
        let (p256, one) = (key(1).public().to_pem(), format!("01{}", "00".repeat(31)));
        for text in [&short, &p256, &read("rsa.key"), &"ab".repeat(31), &"ab".repeat(33), &"00".repeat(32), &one, ""] {
            assert!(IssuerKey::from_file_text(text).is_err(), "{text}");
        }
    }

    #[test]
    fn choria_accepts_our_server_jwt_and_no_broken_chain() {
        let peer = Peer::built();
        let dir = key_files();
        let verify = |key: &str, jwt: &str| {
            let claims = peer.run(&["verify", dir.path().join(key).to_str().unwrap(), jwt]);
            claims.map(|claims| serde_json::from_str::<Value>(&claims).unwrap())
        };
        let helper = json!({"server_claims": {"permissions": {"streams": true}, "pub_subjects": ["a.b"]}});
        let chain = peer.run(&["chain", ISSUER_SEED, SIGNING_SEED, "48h", "true"]).unwrap();
        let rsa = fs::read_to_string(dir.path().join("rsa.key")).unwrap();
        let [direct, by_rsa, chained] =
            [signer(ISSUER_SEED, None), signer(&rsa, None), signer(SIGNING_SEED, Some(&chain))]
                .map(|signer| issue(&signer, &helper, DEFAULT_VALIDITY, now()));
        for (key, jwt) in [("issuer.pub", &direct), ("rsa.pub", &by_rsa), ("issuer.pub", &chained)] {
            assert_eq!(verify(key, jwt), Ok(claims_of(jwt)), "{key}");
        }
        assert_eq!(claims_of(&chained)["exp"], claims_of(&chain)["exp"]);
        for part in ["0", "1"] {
            assert!(
                verify("issuer.pub", &peer.run(&["break", SIGNING_SEED, part, &chained]).unwrap()).is_err(),
                "{part}"
            );
        }
    }

    #[test]
    fn signing_token_must_be_this_keys_unexpired_provisioner() {
        let peer = Peer::built();
        let chain = |seed, permitted| peer.run(&["chain", ISSUER_SEED, seed, "2h", permitted]).unwrap();
        let is_usable =
            |token: &str, at| ServerTokenSigner::new(SigningKey::parse(SIGNING_SEED).unwrap(), Some(token), at).is_ok();
        let good = chain(SIGNING_SEED, "true");
        assert!(is_usable(&good, now()) && !is_usable(&good, now().plus(3 * HOUR)));
        let mut unchained = claims_of(&good);
        unchained["tcs"] = "".into();
        for token in
            [chain(ISSUER_SEED, "true"), chain(SIGNING_SEED, "false"), sign_as_issuer(&unchained), String::new()]
        {
            assert!(!is_usable(&token, now()), "{token}");
        }
    }

    #[test]
    fn go_decrypts_the_helpers_key() {
        let peer = Peer::built();
        let dir = key_files();
        let [key, certificate] = ["rsa.key", "rsa.crt"].map(|name| fs::read_to_string(dir.path().join(name)).unwrap());
        let output = json!({"key": key, "certificate": certificate, "ca": certificate}).to_string();
        let mut go = command(&peer.0).arg("decrypt").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut lines, mut public, mut decrypted) =
            (BufReader::new(go.stdout.take().unwrap()), String::new(), String::new());
        lines.read_line(&mut public).unwrap();
        let encrypted =
            HelperOutput::parse(output.as_bytes()).unwrap().to_credentials(public.trim()).unwrap().key.unwrap();
        go.stdin.take().unwrap().write_all(&serde_json::to_vec(&encrypted).unwrap()).unwrap();
        lines.read_to_string(&mut decrypted).unwrap();
        assert!(go.wait().unwrap().success());
        assert_eq!(decrypted, key);
    }

    #[test]
    fn csr_may_ask_only_for_the_identity() {
        let dir = key_files();
        let request =
            |options: &str| sh(dir.path(), &format!("openssl req -new -key rsa.key -subj /CN={IDENTITY} {options}"));
        let check = |text: &str| csr::check(text, &IDENTITY.parse().unwrap());
        assert_eq!(check(&request("")), Ok(fs::read_to_string(dir.path().join("rsa.pub")).unwrap()));
        assert!(check(&request(&format!("-addext subjectAltName=DNS:{IDENTITY}"))).is_ok());
        sh(dir.path(), "openssl genrsa -out short.key 1024");
        let mut forged = pem::decode_one(&request(""), "CERTIFICATE REQUEST", 8192).unwrap();
        *forged.last_mut().unwrap() ^= 1;
        for (text, expected) in [
            ("not PEM".to_owned(), CsrError::Form),
            (request("").repeat(2), CsrError::Form),
            (pem::encode(&forged, "CERTIFICATE REQUEST"), CsrError::Signature),
            (request("-key short.key"), CsrError::Signature),
            (request("-sha1"), CsrError::Signature),
            (request("-subj /CN=edge-2.example.org"), CsrError::Subject),
            (request("-subj /CN=EDGE-1.example.org"), CsrError::Subject),
            (request(&format!("-subj /CN={IDENTITY}/CN=a.privileged.choria")), CsrError::Subject),
            (request(&format!("-subj /CN={IDENTITY}/O=admins")), CsrError::Subject),
            (request(&format!("-addext subjectAltName=DNS:{IDENTITY},DNS:a.choria")), CsrError::Attributes),
            (request("-addext subjectAltName=IP:192.0.2.1"), CsrError::Attributes),
            (request("-addext subjectAltName=email:a@example.org"), CsrError::Attributes),
            (request("-addext basicConstraints=CA:TRUE"), CsrError::Attributes),
        ] {
            assert_eq!(check(&text), Err(expected), "{text}");
        }
    }
}

use tokio::io::duplex;

use super::*;

/// A fake directory whose query result the test scripts.
pub(crate) struct FakeDirectory<F>(pub(crate) F);

impl<F: Fn(&ReaderAccount) -> Result<(), LdapError>> Directory for FakeDirectory<F> {
    async fn check_reader_access(&self, reader: &ReaderAccount) -> Result<(), LdapError> {
        (self.0)(reader)
    }
}

/// The reader of the committed vector, with this password.
pub(crate) fn reader(password: &str) -> ReaderAccount {
    let answer: lucia_proto::node::answer::AnswerPayload = lucia_proto::base::json::from_str(
        include_str!("../../../../tests/vectors/answer-directory.json"),
        64 * 1024,
        lucia_proto::base::limits::JSON_DEPTH_MAX,
    )
    .unwrap();
    ReaderAccount { access: answer.directory.unwrap(), password: Zeroizing::new(password.as_bytes().to_vec()) }
}

fn message(id: u8, tag: u8, content: &[u8]) -> Vec<u8> {
    encode_element(SEQUENCE, &[encode_element(INTEGER, &[id]).to_vec(), encode_element(tag, content).to_vec()].concat())
        .to_vec()
}

/// Encodes a result: code, matched DN, message.
fn result(code: u8) -> Vec<u8> {
    [&[ENUMERATED, 1, code][..], &encode_element(OCTETS, b""), &encode_element(OCTETS, b"some words of the server")]
        .concat()
}

/// Returns the error's variant and result code.
fn variant(error: &LdapError) -> (std::mem::Discriminant<LdapError>, Option<u8>) {
    let code = match error {
        LdapError::Bind(code) | LdapError::Group(code) => Some(*code),
        _ => None,
    };
    (std::mem::discriminant(error), code)
}

/// Runs the query against a server that sends `response`. Returns the result and the bytes that the client sent.
async fn run_query(response: Vec<u8>, password: &str) -> (Result<(), LdapError>, Vec<u8>) {
    let (mut ours, theirs) = duplex(128 * 1024);
    let (mut from, mut to) = tokio::io::split(theirs);
    to.write_all(&response).await.unwrap();
    to.shutdown().await.unwrap();
    let answer = timeout(Duration::from_secs(5), bind_and_search(&mut ours, &reader(password))).await.unwrap();
    drop(ours);
    let mut sent = Vec::new();
    from.read_to_end(&mut sent).await.unwrap();
    (answer, sent)
}

fn good_responses() -> [Vec<u8>; 3] {
    let entry = [encode_element(OCTETS, b"cn=lucia-owners").to_vec(), encode_element(SEQUENCE, &[]).to_vec()].concat();
    [message(1, BIND_RESPONSE, &result(0)), message(2, SEARCH_ENTRY, &entry), message(2, SEARCH_DONE, &result(0))]
}

#[tokio::test(start_paused = true)]
async fn probe_succeeds_if_reader_binds_and_sees_group() {
    let (answer, sent) = run_query(good_responses().concat(), "the-password-of-the-reader").await;
    answer.unwrap();
    // Version 3, the reader's own DN, a simple password; then the group's entry and nothing else.
    let access = reader("x").access;
    let holds = |part: &[u8]| sent.windows(part.len()).any(|window| window == part);
    assert!(holds(&[&[INTEGER, 1, 3][..], &encode_element(OCTETS, access.bind_dn.as_str().as_bytes())].concat()));
    assert!(holds(&encode_element(0x80, b"the-password-of-the-reader")));
    assert!(holds(
        &[&encode_element(OCTETS, access.owner_group.as_str().as_bytes())[..], &[ENUMERATED, 1, 0]].concat()
    ));
    assert!(sent.ends_with(&[SEQUENCE, 5, INTEGER, 1, 3, UNBIND_REQUEST, 0]));
    let long: lucia_proto::node::directory::LdapUri = "ldaps://directory.lucia.home.arpa".parse().unwrap();
    assert_eq!((long.host(), long.port()), ("directory.lucia.home.arpa", 636));
    let short: lucia_proto::node::directory::LdapUri = "ldaps://192.0.2.7:1636".parse().unwrap();
    assert_eq!((short.host(), short.port()), ("192.0.2.7", 1636));
}

/// Every other response that a directory or an impostor might send.
#[tokio::test(start_paused = true)]
async fn every_other_response_is_refused() {
    let [bound, entry, done] = good_responses();
    let done_with = |code| message(2, SEARCH_DONE, &result(code));
    let reference = message(2, 0x73, &encode_element(OCTETS, b"ldap://evil/"));
    let notice = message(0, 0x78, &result(52));
    let form = || LdapError::Malformed;
    let reach = || LdapError::Reach(io::ErrorKind::UnexpectedEof.into());
    let (bind, group) = (|code| LdapError::Bind(code), |code| LdapError::Group(code));
    let cases: Vec<(&str, Vec<u8>, LdapError)> = vec![
        ("wrong password", message(1, BIND_RESPONSE, &result(49)), bind(49)),
        ("referral at bind", message(1, BIND_RESPONSE, &result(10)), bind(10)),
        ("no code", message(1, BIND_RESPONSE, &[]), form()),
        ("wide code", message(1, BIND_RESPONSE, &[ENUMERATED, 2, 0, 0]), form()),
        ("another id", message(2, BIND_RESPONSE, &result(0)), form()),
        ("search before bind", [&entry[..], &done].concat(), form()),
        ("no entry", [&bound[..], &done].concat(), group(0)),
        ("no such group", [&bound[..], &done_with(32)].concat(), group(32)),
        ("entry, then referral", [&bound[..], &entry, &done_with(10)].concat(), group(10)),
        ("reference", [&bound[..], &reference, &done].concat(), form()),
        ("entries without end", [&bound[..], &entry.repeat(50)].concat(), form()),
        ("notice of disconnection", notice, form()),
        ("nothing", Vec::new(), reach()),
        ("cut", bound[..bound.len() - 1].to_vec(), reach()),
        ("HTTP", b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec(), form()),
        ("no end of length", vec![SEQUENCE, 0x80, 0, 0], form()),
        ("five bytes of length", vec![SEQUENCE, 0x85, 0, 0, 0, 0, 1, 0], form()),
        ("4 GiB", vec![SEQUENCE, 0x84, 0xff, 0xff, 0xff, 0xff], form()),
        ("over 64 KiB", [&[SEQUENCE, 0x83, 1, 0, 1][..], &[0; 65537]].concat(), form()),
        ("inner length too long", vec![SEQUENCE, 5, INTEGER, 1, 1, BIND_RESPONSE, 0x7f], form()),
        ("empty", vec![SEQUENCE, 0], form()),
    ];
    for (what, response, want) in cases {
        let error = run_query(response, "the-password").await.0.unwrap_err();
        assert_eq!(variant(&error), variant(&want), "{what}: {error}");
    }
    // An empty password would be an anonymous bind, and succeed.
    let (answer, sent) = run_query(good_responses().concat(), "").await;
    assert!(answer.is_err() && sent.is_empty(), "nothing is said");
}

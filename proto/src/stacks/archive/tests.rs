use std::collections::BTreeSet;

use super::*;
use crate::test_support::{key, stack_files as files};

const PASSWORD: &str = "correct-horse-battery";

fn shop_with(password: &str) -> StackFiles {
    let env = format!("PASSWORD={password}\n");
    files(&[
        (".env", &env),
        ("compose.yaml", "services: {}\n"),
        ("conf/größe 1.txt", ""),
        ("secrets/empty", ""),
        ("secrets/get.sh", "echo token\n"),
        ("start.sh", "exec httpd\n"),
    ])
}

fn recipient(number: u8) -> Recipient {
    let public = key(number).public().clone();
    Recipient::new(&public.fingerprint().node_id(), public).unwrap()
}

fn packed(files: &StackFiles, seed: u8) -> Vec<u8> {
    pack(&"shop".parse().unwrap(), files, &[recipient(1), recipient(2)], &Zeroizing::new([seed; 32])).unwrap()
}

/// Reads the bytes as if an owner had signed them.
fn parsed(bytes: &[u8]) -> Result<StackArchive, StackArchiveError> {
    StackArchive::parse(bytes, &Digest::of(bytes))
}

fn position(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

fn replaced(bytes: &[u8], old: &str, new: &str) -> Vec<u8> {
    let start = position(bytes, old).unwrap();
    [&bytes[..start], new.as_bytes(), &bytes[start + old.len()..]].concat()
}

#[test]
fn only_the_named_nodes_read_secret_files() {
    let shop = shop_with(PASSWORD);
    let bytes = packed(&shop, 1);
    for node in [1, 2] {
        assert_eq!(parsed(&bytes).unwrap().unpack(&key(node)).unwrap(), shop);
    }
    assert!(matches!(parsed(&bytes).unwrap().unpack(&key(3)), Err(StackArchiveError::NotARecipient)));

    let id = |number| key(number).public().fingerprint().node_id().to_string();
    let renamed = replaced(&bytes, &id(1), &id(3));
    assert!(matches!(parsed(&renamed).unwrap().unpack(&key(3)), Err(StackArchiveError::Decrypt)));

    let archive = parsed(&bytes).unwrap();
    assert_eq!(archive.name().as_str(), "shop");
    let expected = shop.iter().map(|(path, file)| (path, (!file.is_secret).then_some(file)));
    assert!(archive.listing().eq(expected));
}

#[test]
fn revision_without_secrets_needs_no_key() {
    let plain = files(&[("compose.yaml", "services: {}\n")]);
    assert_eq!(parsed(&packed(&plain, 1)).unwrap().unpack(&key(3)).unwrap(), plain);
}

#[test]
fn archive_reveals_no_text_hash_or_length_of_secrets() {
    let shop = shop_with(PASSWORD);
    let bytes = packed(&shop, 1);
    assert_eq!(position(&bytes, PASSWORD), None);
    let other = packed(&shop_with("x"), 1);
    let listing = |bytes: &[u8]| bytes[..position(bytes, r#""keys""#).unwrap()].to_vec();
    assert_eq!((bytes.len(), listing(&bytes)), (other.len(), listing(&other)));

    // The last bytes before the tag are padding, and so are the key stream itself.
    let archives = [bytes, other, packed(&shop, 2)].map(|bytes| parsed(&bytes).unwrap());
    let streams: BTreeSet<_> = archives.iter().map(|archive| &archive.ciphertext[1000..1024]).collect();
    let ephemeral = |sealed: &SealedKey| serde_json::to_value(&sealed.key).unwrap()["enc"].to_string();
    let ephemerals: BTreeSet<_> =
        archives.iter().flat_map(|archive| archive.manifest.keys.iter()).map(ephemeral).collect();
    assert_eq!((streams.len(), ephemerals.len()), (3, 6));
}

#[test]
fn key_of_another_machine_is_no_recipient() {
    let node = key(1).public().fingerprint().node_id();
    assert!(matches!(Recipient::new(&node, key(2).public().clone()), Err(StackArchiveError::WrongKey(_))));
}

#[test]
fn archive_with_another_hash_is_refused() {
    let bytes = packed(&shop_with(PASSWORD), 1);
    let swapped = replaced(&bytes, "exec httpd", "exec shell");
    assert!(matches!(StackArchive::parse(&swapped, &Digest::of(&bytes)), Err(StackArchiveError::WrongHash)));
}

#[test]
fn secrets_do_not_open_in_another_revision() {
    let bytes = packed(&shop_with(PASSWORD), 1);
    for (old, new) in [
        ("exec httpd", "cat ./.env"),
        (r#""shop""#, r#""blog""#),
        (r#"".env""#, r#""www/index.html""#),
        (r#""start.sh""#, r#""other.sh""#),
        ("false", "true"),
    ] {
        let moved = parsed(&replaced(&bytes, old, new)).unwrap();
        assert!(matches!(moved.unpack(&key(1)), Err(StackArchiveError::Decrypt)), "{new}");
    }
}

#[test]
fn signed_archive_of_a_bad_shape_is_refused() {
    let (bytes, plain) = (packed(&shop_with(PASSWORD), 1), packed(&files(&[("a", "1")]), 1));
    for (what, bad) in [
        ("a later format", replaced(&bytes, "-v1\n", "-v2\n")),
        ("a path that leaves", replaced(&bytes, "start.sh", "../../etc/cron.d/x")),
        ("an absolute secret", replaced(&bytes, ".env", "/root/.ssh/authorized_keys")),
        ("a secret over a reviewed file", replaced(&bytes, ".env", "compose.yaml")),
        ("a secret below a file", replaced(&bytes, ".env", "start.sh/x")),
        ("a link", replaced(&bytes, r#""size""#, r#""link":"/etc","size""#)),
        ("a size beyond the end", replaced(&plain, r#""size":1"#, r#""size":9007199254740991"#)),
        ("bytes of no file", [&plain[..], b"2"].concat()),
        (
            "a secret without a key",
            [&replaced(&plain, r#""secret":["#, r#""secret":[{"path":"b","executable":false}"#)[..], b"2"].concat(),
        ),
    ] {
        assert!(parsed(&bad).is_err(), "{what}");
    }
    for length in 0..bytes.len() {
        assert!(parsed(&bytes[..length]).and_then(|archive| archive.unpack(&key(1))).is_err(), "cut at {length}");
    }
}

#[test]
fn encrypted_bytes_must_match_the_listed_files() {
    let unpacks = |contents: &[&[u8]]| {
        let mut archive = parsed(&packed(&files(&[(".env", ""), ("db.env", "")]), 1)).unwrap();
        archive.manifest.keys = [seal_key(&[9; 32], &recipient(1), &[1; 32]).unwrap()].into_iter().collect();
        archive.ciphertext = encrypt(contents, &[9; 32], archive.associated_data).unwrap();
        archive.unpack(&key(1)).is_ok()
    };
    assert!(unpacks(&[b"a", b"b"]));
    assert!(!unpacks(&[b"a", b"b", b"c"]) && !unpacks(&[&[1; 1020]]));
}

#[test]
fn largest_revision_for_most_nodes_fits_an_order() {
    // A quote doubles in JSON.
    let path = |number: usize| format!("{0}/{0}/{number:018}", "\"".repeat(246)).parse().unwrap();
    let size = |number| STACK_BYTES_MAX / 1000 + if number == 0 { STACK_BYTES_MAX % 1000 } else { 0 };
    let file = |number| StackFile { bytes: vec![7; size(number)].into(), is_executable: false, is_secret: true };
    let largest = StackFiles::new((0..1000).map(|number| (path(number), file(number)))).unwrap();
    let (name, seed) = ("shop".parse().unwrap(), Zeroizing::new([1; 32]));

    let bytes = pack(&name, &largest, &vec![recipient(1); 512], &seed).unwrap();
    assert!(bytes.len() as u64 <= crate::base::limits::ORDER_FILE_MAX);
    assert_eq!(parsed(&bytes).unwrap().unpack(&key(1)).unwrap(), largest);
    for count in [0, 513] {
        assert!(matches!(pack(&name, &largest, &vec![recipient(1); count], &seed), Err(StackArchiveError::NodeCount)));
    }
}

#[test]
fn archive_has_the_bytes_of_its_vector() {
    let bytes = packed(&shop_with(PASSWORD), 1);
    assert_eq!(Digest::of(&bytes), Digest::of(include_bytes!("../../../../tests/vectors/stacks-v1/archive.bin")));
}

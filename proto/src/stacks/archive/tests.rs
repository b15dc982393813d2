use super::*;
use crate::base::limits::{ORDER_FILE_MAX, STACK_BYTES_MAX, STACK_DIRECTORIES_MAX};
use crate::stacks::files::{StackFile, StackOptions};
use crate::test_support::{key, stack_files as files};

const FIRST_FORMAT: &[u8] = include_bytes!("../../../../tests/vectors/stacks-v1/archive.bin");
const SECOND_FORMAT: &[u8] = include_bytes!("../../../../tests/vectors/stacks-v2/archive.bin");

fn shop() -> StackFiles {
    files(&[
        (".env", "PASSWORD=correct-horse-battery\n"),
        ("compose.yaml", "services: {}\n"),
        ("conf/größe 1.txt", ""),
        ("secrets/empty", ""),
        ("secrets/get.sh", "echo token\n"),
        ("start.sh", "exec httpd\n"),
    ])
}

fn shop_with_everything() -> StackFiles {
    let mut shop = shop().with_directories([("data".parse().unwrap(), 0o1777)].into()).unwrap();
    let ignore_files = [(".luciaignore".parse().unwrap(), "/db\n".to_owned())].into();
    let secret_paths = ["conf".parse().unwrap()].into();
    shop.options = StackOptions {
        ignore_files,
        secret_paths,
        env_file: "prod.env".parse().ok(),
        names_project: true,
        lacks_modes: false,
    };
    shop
}

fn packed(files: &StackFiles) -> Vec<u8> {
    let recipients = [1, 2].map(|number| Recipient::of_own_key(&key(number)));
    pack(&"shop".parse().unwrap(), files, &recipients, &[1; 32].into()).unwrap()
}

/// Reads the bytes as if an owner had signed them.
fn unpacked(bytes: &[u8], name: &str, reader: u8) -> Option<StackFiles> {
    StackArchive::new(bytes, &Digest::of(bytes)).unwrap().unpack(&name.parse().unwrap(), &key(reader)).ok()
}

fn position(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

fn replaced(bytes: &[u8], old: &str, new: &str) -> Vec<u8> {
    let start = position(bytes, old).unwrap();
    [&bytes[..start], new.as_bytes(), &bytes[start + old.len()..]].concat()
}

#[test]
fn each_format_opens_only_for_its_readers_and_stack() {
    let mut first = shop();
    first.options.lacks_modes = true;
    for (bytes, expected) in [(FIRST_FORMAT, first), (SECOND_FORMAT, shop_with_everything())] {
        assert_eq!([1, 2].map(|reader| unpacked(bytes, "shop", reader).unwrap()), [expected.clone(), expected]);
        assert_eq!([unpacked(bytes, "shop", 3), unpacked(bytes, "blog", 1)], [None, None]);
        assert!((0..bytes.len()).step_by(7).all(|length| unpacked(&bytes[..length], "shop", 1).is_none()));
        assert!(matches!(StackArchive::new(bytes, &Digest::ZERO), Err(StackArchiveError::WrongHash)));
    }
}

#[test]
fn archive_has_its_vectors_bytes_and_shows_no_file() {
    let bytes = packed(&shop_with_everything());
    assert_eq!(Digest::of(&bytes), Digest::of(SECOND_FORMAT));
    for text in ["PASSWORD", "services", "compose.yaml", "data", "prod.env"] {
        assert_eq!(position(&bytes, text), None, "{text}");
    }
    assert_eq!(StackArchive(&bytes).unencrypted_files(&"shop".parse().unwrap()), None);
}

#[test]
fn secrets_of_the_first_format_fit_no_other_revision() {
    let visible = StackArchive(FIRST_FORMAT).unencrypted_files(&"shop".parse().unwrap()).unwrap();
    assert_eq!((visible[".env"].bytes.len(), &visible["start.sh"]), (0, &shop()["start.sh"]));
    for (old, new) in [("exec httpd", "cat ./.env"), (r#"".env""#, r#""www/index.html""#), ("false", "true")] {
        assert_eq!(unpacked(&replaced(FIRST_FORMAT, old, new), "shop", 1), None, "{new}");
    }
}

#[test]
fn signed_files_of_a_bad_shape_are_refused() {
    let bytes = shop_with_everything().to_parts().concat();
    for (what, bad) in [
        ("a path that leaves", replaced(&bytes, "start.sh", "../../etc/cron.d/x")),
        ("an absolute directory", replaced(&bytes, r#""data""#, r#""/root/.ssh""#)),
        ("a file twice", replaced(&bytes, r#"".env""#, r#""compose.yaml""#)),
        ("a file below a file", replaced(&bytes, r#"".env""#, r#""start.sh/x""#)),
        ("a directory that is a file", replaced(&bytes, r#""data""#, r#""start.sh""#)),
        ("a directory below a file", replaced(&bytes, r#""data""#, r#""start.sh/x""#)),
        ("a link", replaced(&bytes, r#""size""#, r#""link":"/etc","size""#)),
        ("a setuid program", replaced(&bytes, r#""mode":493"#, r#""mode":2541"#)),
        ("a size beyond the end", replaced(&bytes, r#""size":0"#, r#""size":9007199254740991"#)),
        ("bytes of no file", [&bytes[..], b"2"].concat()),
    ] {
        assert!(StackFiles::from_bytes(&bad.into()).is_err(), "{what}");
    }
}

#[test]
fn largest_revision_for_most_readers_fits_an_order() {
    // A quote doubles in JSON.
    let path = |number: usize| format!("{0}/{0}/{number:018}", "\"".repeat(246)).parse().unwrap();
    let size = |number| STACK_BYTES_MAX / 10_000 + if number == 0 { STACK_BYTES_MAX % 10_000 } else { 0 };
    let file = |number| StackFile { bytes: vec![7; size(number)].into(), mode: 0o777, is_secret: true };
    let largest = StackFiles::new((0..10_000).map(|number| (path(number), file(number)))).unwrap();
    let directories = (0..STACK_DIRECTORIES_MAX).map(|number| (path(10_000 + number), 0o1777));
    let largest = largest.with_directories(directories.collect()).unwrap();

    let readers = vec![Recipient::of_own_key(&key(1)); 600];
    let bytes = pack(&"shop".parse().unwrap(), &largest, &readers, &[1; 32].into()).unwrap();
    let more_readers = crate::base::limits::MACHINES_MAX * 2 * envelope::BYTES_PER_RECIPIENT;
    assert!((bytes.len() + more_readers) as u64 <= ORDER_FILE_MAX);
    assert!(unpacked(&bytes, "shop", 1) == Some(largest));
}

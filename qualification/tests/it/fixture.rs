//! The QEMU harness refuses a directory that is not its own. This needs no QEMU.

use std::fs;
use std::path::Path;

use lucia_qualification::program::Program;

fn exit_code(verb: &str, dir: &Path) -> Option<i32> {
    let mut harness = Program::Built(env!("CARGO_BIN_EXE_lucia-qualification").into()).command();
    harness.arg(verb).arg(dir).output().unwrap().status.code()
}

fn entries(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let read = |entry: fs::DirEntry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap());
    fs::read_dir(dir).unwrap().map(Result::unwrap).map(read).collect()
}

#[test]
fn missing_or_copied_marker_is_refused_and_nothing_is_written() {
    let scratch = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("fixture-{}", std::process::id()));
    let [absent, empty, used, marked, copy] =
        ["absent", "empty", "used", "marked", "copy"].map(|name| scratch.join(name));
    for dir in [&empty, &used, &copy] {
        fs::create_dir_all(dir).unwrap();
    }
    fs::write(used.join("state.json"), "live").unwrap();
    assert_eq!([exit_code("qualify-setup", &marked), exit_code("qualify-setup", &marked)], [Some(0); 2]);
    for (name, contents) in entries(&marked) {
        fs::write(copy.join(name), contents).unwrap();
    }

    assert_eq!(exit_code("qualify", &absent), Some(78));
    assert!(!absent.exists());
    for (verb, dir) in [
        ("qualify", &empty),
        ("qualify", &used),
        ("qualify", &copy),
        ("qualify-setup", &used),
        ("qualify-setup", &copy),
    ] {
        let before = entries(dir);
        assert_eq!(exit_code(verb, dir), Some(78), "{verb} {}", dir.display());
        assert_eq!(entries(dir), before);
    }
    // The marker is accepted, and only the rest of the setup is missing.
    assert_eq!(exit_code("qualify", &marked), Some(1));
    fs::remove_dir_all(scratch).unwrap();
}

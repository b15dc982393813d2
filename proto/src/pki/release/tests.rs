use super::*;

fn name(text: &str) -> FileName {
    text.parse().unwrap()
}

/// Blocks of one file: header, content, padding.
fn file(name_: &str, content: &[u8]) -> Vec<u8> {
    let size = u64::try_from(content.len()).unwrap();
    let mut out = build_header(&name(name_), size, MODE_PROGRAM).unwrap().to_vec();
    out.extend_from_slice(content);
    out.resize(out.len().next_multiple_of(BLOCK), 0);
    out
}

fn archive(parts: &[Vec<u8>]) -> Vec<u8> {
    let mut out = parts.concat();
    out.resize(out.len() + 2 * BLOCK, 0);
    out
}

/// A header patched at one offset, with its checksum corrected.
fn patched_file(at: usize, bytes: &[u8]) -> Vec<u8> {
    let mut block = build_header(&name("agent"), 5, MODE_FILE).unwrap();
    block[at..at + bytes.len()].copy_from_slice(bytes);
    if !(148..156).contains(&at) {
        block[148..156].fill(b' ');
        let sum: u32 = block.iter().map(|b| u32::from(*b)).sum();
        block[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    }
    let mut out = block.to_vec();
    out.extend_from_slice(b"hello");
    out.resize(2 * BLOCK, 0);
    out
}

#[track_caller]
fn assert_header_refused(at: usize, bytes: &[u8], field: &'static str) {
    let error = read_files(&archive(&[patched_file(at, bytes)])).unwrap_err();
    assert_eq!(error, ArchiveError::Header { block: 0, field }, "{at} {bytes:?}");
}

#[test]
fn plain_files_round_trip() {
    let contents: [&[u8]; 5] = [b"", b"x", &[7; BLOCK - 1], &[8; BLOCK], &[9; BLOCK + 1]];
    let parts: Vec<_> = contents.iter().enumerate().map(|(n, content)| file(&format!("f{n}"), content)).collect();
    let out = read_files(&archive(&parts)).unwrap();
    assert_eq!(out.len(), 5);
    for ((found, content), (n, want)) in out.iter().zip(contents.iter().enumerate()) {
        assert_eq!((found.as_str(), content.as_slice()), (format!("f{n}").as_str(), *want));
    }
}

#[test]
fn gnu_tar_writes_the_same_header() {
    // tar --format=ustar --owner=0 --group=0 --numeric-owner --mtime=@0 --mode=0755 --sort=name -b1 -cf - agent
    // for a file `agent` of three bytes.
    let ours = build_header(&name("agent"), 3, MODE_PROGRAM).unwrap();
    let mut theirs = [0; BLOCK];
    for (at, text) in [
        (0, "agent"),
        (100, "0000755\x000000000\x000000000\x0000000000003\x0000000000000\x00010222\x00 0"),
        (257, "ustar\x0000"),
        (329, "0000000\x000000000\0"),
    ] {
        theirs[at..at + text.len()].copy_from_slice(text.as_bytes());
    }
    assert_eq!(ours, theirs);
}

#[test]
fn only_plain_files() {
    for kind in *b"123456789\0xgLKSVMNDA " {
        assert_header_refused(156, &[kind], "type");
    }
    assert_header_refused(157, b"/etc/passwd", "link name");
    assert_header_refused(257, b"ustar  \0", "magic");
    assert_header_refused(257, &[0; 8], "magic");
    assert_header_refused(263, b"01", "version");
}

#[test]
fn only_plain_names() {
    let names: [&[u8]; 17] = [
        b"../x\0",
        b"/x\0",
        b"a/b\0",
        b"./a\0",
        b".\0",
        b"..\0",
        b"\0\0\0\0\0",
        b".hidden\0",
        b"-rf\0",
        b"a b\0",
        b"a\n\0",
        b"a\\b\0",
        b"a;b\0",
        b"\xff\xfe\0",
        b"\xc3\xa4\0",
        &[b'a'; 100],
        &[b'a'; 65],
    ];
    for bad in names {
        assert_header_refused(0, bad, "name");
    }
    // Bytes after the first NUL matter, because another reader may not stop there.
    assert_header_refused(0, b"a\0gent", "name");
    assert_header_refused(0, b"agent\0/../x", "name");
    assert_header_refused(345, b"../..", "prefix");
    assert_header_refused(500, b"x", "rest of the header");
    let longest = "a".repeat(64);
    assert_eq!(read_files(&archive(&[file(&longest, b"")])).unwrap()[0].0.as_str(), longest);
    let twice = |a: &str, b: &str| read_files(&archive(&[file(a, b"x"), file(b, b"y")]));
    assert_eq!(twice("agent", "agent"), Err(ArchiveError::DuplicateName { block: 2 }));
    assert_eq!(twice("agent", "Agent"), Err(ArchiveError::DuplicateName { block: 2 }));
    assert!(twice("agent", "agent2").is_ok());
}

#[test]
fn only_plain_numbers() {
    for bad in [
        &b"\x80\0\0\0\0\0\0\0\0\0\0\x05"[..],
        b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xfb",
        b"-0000000005\0",
        b"+0000000005\0",
        b"          5\0",
        b"5          \0",
        b"0000000000 \0",
        b"00000000008\0",
        b"0x000000005\0",
        b"5\0\0\0\0\0\0\0\0\0\0\0",
        b"000000000005",
        b"00000000005 ",
    ] {
        assert_header_refused(124, bad, "size");
    }
    assert_header_refused(100, b"0006755\0", "mode");
    assert_header_refused(100, b"0004755\0", "mode");
    assert_header_refused(100, b"0000777\0", "mode");
    assert_header_refused(100, b"    644\0", "mode");
    assert_header_refused(108, b"0001750\0", "uid");
    assert_header_refused(116, b"0001750\0", "gid");
    assert_header_refused(136, b"14000000000\0", "mtime");
    assert_header_refused(265, b"root", "user name");
    assert_header_refused(297, b"root", "group name");
    assert_header_refused(329, b"0000001\0", "device");
    for bad in [b"000000\0 ", b"010223\0 ", b"0010222\0"] {
        assert_header_refused(148, bad, "checksum");
    }
    assert!(read_files(&archive(&[patched_file(100, b"0000755\0")])).is_ok());
    assert!(read_files(&archive(&[patched_file(100, b"0000644\0")])).is_ok());
    assert_eq!(build_header(&name("a"), 1 << 33, MODE_FILE), None);
    assert_eq!(build_header(&name("a"), 1 << 63, MODE_FILE), None);
    assert_eq!(build_header(&name("a"), 0, 1 << 21), None);
    assert!(build_header(&name("a"), (1 << 33) - 1, (1 << 21) - 1).is_some());
}

#[test]
fn archive_must_end_with_exactly_two_zero_blocks() {
    let whole = archive(&[file("a", &[1; 700]), file("b", b"")]);
    assert!(read_files(&whole).is_ok());
    for cut in 0..whole.len() {
        assert!(read_files(&whole[..cut]).is_err(), "cut at {cut}");
    }
    let more = |tail: &[u8]| read_files(&[&whole[..], tail].concat());
    assert_eq!(more(&[0; BLOCK]), Err(ArchiveError::End { block: 6 }));
    assert_eq!(more(&[1; BLOCK]), Err(ArchiveError::End { block: 6 }));
    assert_eq!(more(b"x"), Err(ArchiveError::End { block: 6 }));
    assert!(more(&whole).is_err());
    assert!(more(&[0; 10 * BLOCK]).is_err());
    let mut one_zero = file("a", b"x");
    one_zero.extend_from_slice(&[0; BLOCK]);
    one_zero.extend(archive(&[file("b", b"y")]));
    assert_eq!(read_files(&one_zero), Err(ArchiveError::End { block: 3 }));
    assert_eq!(read_files(&[0; 2 * BLOCK]), Err(ArchiveError::Empty));
    assert_eq!(read_files(&[]), Err(ArchiveError::End { block: 0 }));
    let mut hidden = whole.clone();
    hidden[3 * BLOCK - 1] = 1;
    assert_eq!(read_files(&hidden), Err(ArchiveError::Padding { block: 2 }));
}

#[test]
fn counts_and_sizes_are_bounded() {
    let named = |count: usize| (0..count).map(|n| file(&format!("f{n}"), b"")).collect::<Vec<_>>();
    assert_eq!(read_files(&archive(&named(512))).map(|files| files.len()), Ok(512));
    assert_eq!(read_files(&archive(&named(513))), Err(ArchiveError::LimitExceeded { block: 512, what: "512 files" }));

    let claim = |reader: &mut ArchiveReader, name_: &str, size: u64| {
        reader
            .read_block(&build_header(&name(name_), size, MODE_FILE).unwrap())
            .map(|step| matches!(step, ReleaseStep::File(_)))
    };
    let mut reader = ArchiveReader::default();
    let one = claim(&mut reader, "a", RELEASE_FILE_MAX + 1);
    assert!(matches!(one, Err(ArchiveError::LimitExceeded { block: 0, .. })), "{one:?}");
    let mut reader = ArchiveReader::default();
    for n in 0..2 {
        assert_eq!(claim(&mut reader, &format!("f{n}"), RELEASE_FILE_MAX), Ok(true));
        // As after 256 MiB of blocks.
        reader.state = ReleaseState::Header;
    }
    let error = claim(&mut reader, "more", 1).unwrap_err();
    assert!(matches!(error, ArchiveError::LimitExceeded { .. }), "{error}");
}

#[test]
fn the_release_id_names_every_file_and_its_content() {
    let entry = |name_: &str, content: &str| (name(name_), Digest::of(content.as_bytes()));
    let list = |entries: &[(FileName, Digest)]| release_id(&entries.iter().cloned().collect());
    let base = list(&[entry("agent", "1"), entry("lib", "2")]).unwrap();
    let text = format!("agent\0{}\nlib\0{}\n", Digest::of(b"1"), Digest::of(b"2"));
    assert_eq!(base, Digest::of(text.as_bytes()));
    assert_eq!(list(&[entry("lib", "2"), entry("agent", "1")]), Ok(base));
    for other in [
        vec![entry("agent", "1")],
        vec![entry("agent", "1"), entry("lib", "2"), entry("more", "")],
        vec![entry("agent", "2"), entry("lib", "1")],
        vec![entry("agent", "1"), entry("lib2", "2")],
    ] {
        assert_ne!(list(&other), Ok(base));
    }
    // Byte order, not dictionary order.
    let upper = list(&[entry("a", "1"), entry("B", "2")]).unwrap();
    assert_eq!(upper, Digest::of(format!("B\0{}\na\0{}\n", Digest::of(b"2"), Digest::of(b"1")).as_bytes()));
    assert_eq!(list(&[]), Err(ArchiveError::Empty));
    let many = |count: usize| (0..count).map(|n| entry(&format!("f{n}"), "")).collect::<Vec<_>>();
    assert!(list(&many(512)).is_ok());
    assert_eq!(list(&many(513)), Err(ArchiveError::LimitExceeded { block: 0, what: "512 files" }));
}

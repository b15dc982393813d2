use lucia_proto::test_support::soak::{random_below, rounds};

use super::*;

/// Adds to a stored row as the store does.
fn append(row: &[u8], number: u32, addition: &NamedMeans) -> Vec<u8> {
    let mut means = NamedMeans::default();
    means.read_row(number, row);
    means.merge(addition, &(number..=number));
    means.to_row()
}

#[test]
fn values_have_three_digits() {
    for code in 1..=CODE_MAX {
        assert_eq!(encode(decode(code).unwrap()), code);
    }
    for (value, stored) in [(0.0, 0.0), (999.4, 999.0), (999.6, 1000.0), (12_345.0, 12_300.0), (99_960.0, 100_000.0)] {
        assert_eq!(decode(encode(value)), Some(stored));
    }
    assert_eq!([f64::NAN, -1.0, 1e30, f64::INFINITY].map(encode), [UNKNOWN, 1, CODE_MAX, CODE_MAX]);
}

#[test]
fn row_has_a_fixed_format() {
    let mut means = NamedMeans::default();
    means.add(TrackKind::Disk, "/a b", [Some(500.0), None]);
    means.add(TrackKind::Container, "web", [Some(0.0), Some(4096.0)]);
    means.close_step(NAMED_ROW_SECS + STEP);
    let expected = format!("d007e{}/a b\nc000001DO{}web\n", "00".repeat(46), "0000".repeat(46));
    assert_eq!(String::from_utf8(means.to_row()).unwrap(), expected);
}

#[test]
fn stored_means_are_read_back_whenever_they_were_written() {
    let names = ["/", "a,b", " d00", "語", "c"];
    for _ in 0..rounds(30, 3000) {
        let (mut unwritten, mut rows, mut expected) = (NamedMeans::default(), BTreeMap::new(), BTreeMap::new());
        let mut step = 6_000_000;
        for left in (0..100).rev() {
            // The clock also goes back.
            step = step + random_below(6) - 2;
            for (kind, name) in TrackKind::ALL.into_iter().flat_map(|kind| names.map(|name| (kind, name))) {
                let value = || (random_below(3) > 0).then(|| (random_below(4_000_000) >> random_below(22)) as f64);
                let values = [value(), value().filter(|_| kind == TrackKind::Container)];
                unwritten.add(kind, name, values);
                if values != [None; 2] {
                    expected.insert((kind.letter_and_width(), name, step), values);
                }
            }
            unwritten.close_step(step * STEP);
            if left % 15 == 0 || random_below(5) == 0 {
                let closed = unwritten.take_closed();
                for number in closed.row_numbers() {
                    let row: &mut Vec<u8> = rows.entry(number).or_default();
                    *row = append(row, number, &closed);
                }
            }
        }
        let mut read = NamedMeans::default();
        rows.iter().for_each(|(number, row)| read.read_row(*number, row));
        for kind in TrackKind::ALL {
            for (name, track) in read.tracks(kind) {
                for (step, codes) in &track.steps {
                    let name = names.into_iter().find(|known| **known == **name).unwrap();
                    let values = expected.remove(&(kind.letter_and_width(), name, u64::from(*step))).unwrap();
                    for (code, value) in codes.iter().zip(values) {
                        assert_eq!(decode(*code).is_some(), value.is_some());
                        assert!(
                            decode(*code)
                                .zip(value)
                                .is_none_or(|(stored, value)| (stored - value).abs() <= value * 0.0051)
                        );
                    }
                }
            }
        }
        assert!(expected.is_empty(), "{expected:?}");

        // Damage costs at most the line that has it, and the next if it was the line end.
        let (number, row) = rows.pop_first().unwrap();
        let (mut damaged, lines) = (row.clone(), |row: &[u8]| row.iter().filter(|byte| **byte == b'\n').count());
        damaged[usize::try_from(random_below(row.len() as u64)).unwrap()] = random_below(256).try_into().unwrap();
        assert!(lines(&append(&damaged, number, &NamedMeans::default())) + 2 >= lines(&row));
        NamedMeans::default().read_row(u32::MAX, &row);
    }
}

#[test]
fn ever_new_names_are_bounded_and_the_busiest_stay() {
    for padding in [String::new(), "𝄞".repeat(120)] {
        let (mut unwritten, mut row) = (NamedMeans::default(), Vec::new());
        for step in 0..u64::from(ROW_STEPS) {
            unwritten.add(TrackKind::Disk, "/srv", [Some(500.0), None]);
            unwritten.add(TrackKind::Container, "worker", [Some(900.0), Some(1.0)]);
            unwritten.add(TrackKind::Container, "cache", [Some(0.0), Some(900.0)]);
            for kind in TrackKind::ALL {
                (0..300).for_each(|nth| {
                    unwritten.add(
                        kind,
                        &format!("{step}-{nth}{padding}"),
                        [Some(100.0), (kind == TrackKind::Container).then_some(100.0)],
                    )
                });
                let bytes: usize = unwritten.tracks(kind).keys().map(|name| TRACK_BYTES + name.len()).sum();
                assert!(bytes <= kind.unwritten_bytes_max() && bytes > kind.unwritten_bytes_max() / 2);
            }
            unwritten.close_step(step * STEP);
            row = append(&row, 0, &unwritten.take_closed());
            assert!(row.len() <= NAMED_ROW_MAX && unwritten == NamedMeans::default());
        }
        let mut read = NamedMeans::default();
        read.read_row(0, &row);
        let (disks, containers) = read.into_views(&(0..=NAMED_ROW_SECS), STEP);
        assert_eq!((disks.len(), disks[0].mount.as_str(), disks[0].points.len()), (DISKS_CHARTED_MAX, "/srv", 48));
        let mut top: Vec<_> = containers.first[..2].iter().map(|one| (one.name.as_str(), one.points.len())).collect();
        top.sort_unstable();
        assert_eq!(top, [("cache", 48), ("worker", 48)]);
    }
}

//! The installed packages, read from dpkg's database (deb822(5)) whenever that has changed.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use lucia_proto::base::limits::{INSTALLED_PACKAGES_MAX, PACKAGE_LIST_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::packages::{BadPackageList, PACKAGE_WORD_MAX, PackageList, is_package_byte};

use super::machine::DpkgStamp;
use crate::host::root::Root;

const DATABASE: &str = "/var/lib/dpkg/status";
/// A package takes about a kilobyte.
const DATABASE_MAX: u64 = 48 << 20;
const FIELDS: [&[u8]; 5] = [b"Package:", b"Architecture:", b"Version:", b"Source:", b"Status:"];

/// The list, as of the last look.
#[derive(Debug)]
pub struct InstalledWatch {
    stamp: Option<DpkgStamp>,
    list: Option<Arc<PackageList>>,
}

impl InstalledWatch {
    /// Before the first look.
    pub const UNREAD: Self = Self { stamp: None, list: None };

    /// Returns `None` if the packages are unknown. A part of them would make the others look absent.
    #[must_use]
    pub const fn list(&self) -> Option<&Arc<PackageList>> {
        self.list.as_ref()
    }

    /// Reads the database if it has changed.
    pub fn refresh(&mut self, root: &Root) {
        let stamp = Some(DpkgStamp::read(root));
        if std::mem::replace(&mut self.stamp, stamp) == stamp {
            return;
        }
        self.list = match read_list(root) {
            Ok(list) => Some(Arc::new(list)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!("cannot list the installed packages from {DATABASE}: {error}");
                // The next look may succeed.
                self.stamp = self.stamp.filter(|_| error.raw_os_error().is_none());
                None
            }
        };
    }
}

fn read_list(root: &Root) -> io::Result<PackageList> {
    let file = File::open(root.join(DATABASE))?;
    let facts = file.metadata()?;
    let lines = package_lines(BufReader::new(file.take(DATABASE_MAX)))?;
    let (count, text) = (lines.len(), String::from_iter(lines));
    if count == 0 {
        return Err(io::Error::other("it names no package"));
    }
    if facts.len() > DATABASE_MAX || count > INSTALLED_PACKAGES_MAX || text.len() > PACKAGE_LIST_MAX {
        return Err(io::Error::other(BadPackageList::TooLarge));
    }
    Ok(PackageList::new(text, UnixTime::from_secs(facts.mtime().try_into().unwrap_or_default())))
}

fn package_lines(mut database: impl BufRead) -> io::Result<BTreeSet<String>> {
    let (mut lines, mut line, mut values) = (BTreeSet::new(), Vec::new(), <[Vec<u8>; 5]>::default());
    loop {
        line.clear();
        let is_end = database.read_until(b'\n', &mut line)? == 0;
        if is_end || line == b"\n" {
            lines.extend(package_line(&std::mem::take(&mut values)));
        }
        if is_end {
            return Ok(lines);
        }
        for (field, value) in FIELDS.iter().zip(&mut values) {
            value.extend(line.strip_prefix(*field).unwrap_or_default().trim_ascii());
        }
    }
}

/// A package that is only unpacked or half configured counts, because its files are on the disk.
fn package_line([name, architecture, version, source, status]: &[Vec<u8>; 5]) -> Option<String> {
    if name.is_empty() || status.ends_with(b" not-installed") || status.ends_with(b" config-files") {
        return None;
    }
    // `Source` is `NAME` or `NAME (VERSION)`.
    let source = source.split(|byte| b" ()".contains(byte)).filter(|word| !word.is_empty()).take(2);
    let mut line = String::new();
    for word in [name.as_slice(), architecture, version].into_iter().chain(source) {
        // Forced installations can break dpkg's own rules, and such a package must still be listed.
        let word: &[u8] = if word.is_empty() { b"_" } else { word };
        let plain = |byte: &u8| if is_package_byte(*byte) { char::from(*byte) } else { '_' };
        line.extend(word.iter().take(PACKAGE_WORD_MAX).map(plain));
        line.push(' ');
    }
    line.pop();
    line.push('\n');
    Some(line)
}

#[cfg(test)]
mod tests {
    use lucia_proto::node::packages::parse_package_list;

    use super::*;
    use crate::host::scratch::Scratch;

    fn text(watch: &InstalledWatch) -> Option<String> {
        Some(watch.list()?.page(0)?.text)
    }

    #[test]
    fn list_has_what_is_on_disk_and_follows_changes() {
        let (scratch, mut watch) = (Scratch::new(), InstalledWatch::UNREAD);
        watch.refresh(&scratch.root());
        assert_eq!(text(&watch), None);
        scratch.put(DATABASE, "");
        watch.refresh(&scratch.root());
        assert_eq!(text(&watch), None);
        let database = "\
Package: libc6\nStatus: hold ok installed\nArchitecture: i386\nSource: glibc\nVersion: 2.41\nDescription: é\n Version: 9\n .\n
Package: purged\nStatus: purge ok not-installed\nArchitecture: all\n
Package: removed\nStatus: deinstall ok config-files\nArchitecture: all\nVersion: 1\nConfig-Version: 1\n
Package: odd\nStatus: install reinstreq half-installed\nVersion: 1 <b>\n
Package: bsdutils\nStatus: install ok unpacked\nArchitecture: amd64\nSource: util-linux (2.41-5)\nVersion: 1:2.41-5";
        scratch.put(DATABASE, database);
        watch.refresh(&scratch.root());
        let expected = "bsdutils amd64 1:2.41-5 util-linux 2.41-5\nlibc6 i386 2.41 glibc\nodd _ 1__b_\n";
        assert_eq!(text(&watch).unwrap(), expected);

        let first = Arc::clone(watch.list().unwrap());
        watch.refresh(&scratch.root());
        assert!(Arc::ptr_eq(&first, watch.list().unwrap()));
        let too_many: String =
            (0..=INSTALLED_PACKAGES_MAX).flat_map(|n| ["Package: p".into(), n.to_string(), "\n\n".into()]).collect();
        scratch.put(DATABASE, &too_many);
        watch.refresh(&scratch.root());
        assert_eq!(text(&watch), None);
    }

    #[expect(clippy::disallowed_methods, reason = "dpkg is the reference")]
    #[test]
    fn list_of_this_machine_is_that_of_dpkg_query() {
        let lines = package_lines(BufReader::new(File::open(DATABASE).unwrap())).unwrap();
        let ours = parse_package_list(&String::from_iter(lines)).unwrap().into_iter().map(|package| {
            let source = package.source.as_ref().unwrap_or(&package.name);
            let source_version = package.source_version.as_ref().unwrap_or(&package.version);
            format!("{} {} {} {source} {source_version}", package.name, package.architecture, package.version)
        });
        let format =
            "-f${db:Status-Status} ${Package} ${Architecture} ${Version} ${source:Package} ${source:Version}\n";
        let shown = std::process::Command::new("dpkg-query").args(["-W", format]).output().unwrap().stdout;
        let shown = String::from_utf8(shown).unwrap();
        let present = shown.lines().filter_map(|line| line.split_once(' '));
        let present = present.filter(|(state, _)| !["config-files", "not-installed"].contains(state));
        assert_eq!(BTreeSet::from_iter(ours), present.map(|(_, line)| line.to_owned()).collect());
    }
}

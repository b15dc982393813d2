//! Writes and reads the [stream of a copy](lucia_proto::orders::copies) in constant memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _, Seek as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use lucia_proto::base::digest::{Digest, Hasher};
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::orders::OrderFile;
use lucia_proto::orders::copies::{CopyAuthor, CopyEntry, CopyManifest, MANIFEST_MAX, PIECE_MIN};
use lucia_proto::pki::envelope::{EnvelopeError, Recipient, StreamKey};
use lucia_proto::pki::key::{Fingerprint, PrivateKey};

use crate::failure::Failure;
use crate::random;

const CHUNK: u64 = StreamKey::CHUNK as u64;
const SEALED_CHUNK: u64 = CHUNK + StreamKey::TAG_BYTES as u64;
const CHANGED: &str = "a file has changed or shrunk while it was being copied; try again, or copy a snapshot of it";

/// Opens the file of an entry.
pub type EntryOpener = Box<dyn Fn(&CopyEntry) -> Result<File, Failure> + Send>;

/// Encrypts files from any offset, so that a transfer resumes without a temporary file. What is appended to a file
/// after it was listed is left out.
pub struct CopyPacker {
    key: StreamKey,
    head: Vec<u8>,
    /// The manifest, after its length.
    prefix: Vec<u8>,
    /// Each entry with contents, by the plain offset at which they end.
    files: BTreeMap<u64, CopyEntry>,
    plain_size: u64,
    open: EntryOpener,
    current: Option<(u64, File)>,
    /// A chunk that is encrypted again must be the same, or its nonce would be used twice.
    tags: BTreeMap<u64, [u8; StreamKey::TAG_BYTES]>,
}

impl CopyPacker {
    /// Starts a stream under a new key. A node gives its own key as the `author`.
    ///
    /// # Errors
    /// If the manifest is invalid, or there is no recipient.
    pub fn new(
        purpose: &str,
        recipients: &[Recipient],
        manifest: CopyManifest,
        author: Option<&PrivateKey>,
        open: EntryOpener,
    ) -> Result<Self, Failure> {
        manifest.check_tree()?;
        let (key, head) = StreamKey::create(purpose, recipients, &random::bytes()?)?;
        let manifest = CopyManifest { author: author.map(|author| CopyAuthor::sign(&key, author)), ..manifest };
        let text = json::to_string(&manifest)?;
        let prefix = [&u32::try_from(text.len())?.to_be_bytes(), text.as_bytes()].concat();
        let (mut plain_size, mut files) = (prefix.len() as u64, BTreeMap::new());
        for entry in manifest.entries.iter().filter(|entry| entry.content_bytes() > 0) {
            plain_size += entry.content_bytes();
            files.insert(plain_size, entry.clone());
        }
        Ok(Self { key, head, prefix, files, plain_size, open, current: None, tags: BTreeMap::new() })
    }

    /// Returns the size of the stream.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.head.len() as u64 + self.plain_size + self.plain_size.div_ceil(CHUNK) * (SEALED_CHUNK - CHUNK)
    }

    /// Reads the whole stream, and returns its hash and size.
    ///
    /// # Errors
    /// As [`Self::read_piece`].
    pub fn hash(&mut self) -> Result<OrderFile, Failure> {
        let (mut hasher, mut size) = (Hasher::default(), 0);
        while size < self.size() {
            let piece = self.read_piece(size, PIECE_MIN)?;
            hasher.update(&piece);
            size += piece.len() as u64;
        }
        Ok(OrderFile { sha256: hasher.finish(), size })
    }

    /// Returns at most `max` bytes from `offset`. `max` must be at least [`PIECE_MIN`]. Only the end is empty.
    ///
    /// # Errors
    /// If a file cannot be read, or is not as it was when that part was last read.
    pub fn read_piece(&mut self, offset: u64, max: usize) -> Result<Vec<u8>, Failure> {
        let (mut piece, mut chunk) = (Vec::with_capacity(max), Vec::new());
        piece.extend(self.head.iter().skip(usize::try_from(offset)?).take(max));
        while piece.len() as u64 + SEALED_CHUNK <= max as u64 && offset + (piece.len() as u64) < self.size() {
            let at = offset + piece.len() as u64 - self.head.len() as u64;
            self.seal_chunk(at / SEALED_CHUNK, &mut chunk)?;
            piece.extend_from_slice(chunk.get(usize::try_from(at % SEALED_CHUNK)?..).unwrap_or_default());
        }
        Ok(piece)
    }

    fn seal_chunk(&mut self, index: u64, chunk: &mut Vec<u8>) -> Result<(), Failure> {
        let (start, end) = (index * CHUNK, self.plain_size.min((index + 1) * CHUNK));
        chunk.clear();
        chunk.extend(self.prefix.iter().skip(usize::try_from(start)?).take(StreamKey::CHUNK));
        for (&file_end, entry) in self.files.range(start + 1..) {
            let (filled, at) = (chunk.len(), start + chunk.len() as u64);
            if at == end {
                break;
            }
            let file = match self.current.take().filter(|(open_end, _)| *open_end == file_end) {
                Some((_, file)) => file,
                None => (self.open)(entry)?,
            };
            chunk.resize(usize::try_from(end.min(file_end) - start)?, 0);
            match file.read_exact_at(chunk.split_at_mut(filled).1, at + entry.content_bytes() - file_end) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(Failure::new(CHANGED)),
                read => read?,
            }
            self.current = Some((file_end, file));
        }
        self.key.seal_chunk(index, end == self.plain_size, chunk)?;
        let tag = chunk.last_chunk().copied().unwrap_or_default();
        if *self.tags.entry(index).or_insert(tag) == tag { Ok(()) } else { Err(Failure::new(CHANGED)) }
    }
}

/// Decrypts a stream that is stored in a file. No byte is returned before its chunk is verified.
pub struct CopyReader {
    key: StreamKey,
    source: BufReader<File>,
    /// Encrypted bytes that are not read yet.
    left: u64,
    next_index: u64,
    chunk: Vec<u8>,
    consumed: usize,
}

impl CopyReader {
    /// Reads the manifest. The contents of its entries must then be read in turn.
    ///
    /// # Errors
    /// If the stream is for another key or purpose, is damaged, or has not the length that its manifest says.
    pub fn open(purpose: &str, mut file: File, reader: &PrivateKey) -> Result<(Self, CopyManifest), Failure> {
        file.rewind()?;
        let (size, mut source, mut head) = (file.metadata()?.len(), BufReader::new(file), Vec::new());
        for _ in 0..2 {
            source.by_ref().take(StreamKey::HEAD_MAX as u64).read_until(b'\n', &mut head)?;
        }
        let (key, sealed) = (StreamKey::open(purpose, &head, reader)?, size.saturating_sub(head.len() as u64));
        let mut stream = Self { key, source, left: sealed, next_index: 0, chunk: Vec::new(), consumed: 0 };
        let (mut length, mut text) = ([0; 4], Vec::new());
        stream.read_exact(&mut length)?;
        let length = u64::from(u32::from_be_bytes(length));
        stream.by_ref().take(length.min(MANIFEST_MAX as u64)).read_to_end(&mut text)?;
        let manifest: CopyManifest = json::from_slice(&text, MANIFEST_MAX, JSON_DEPTH_MAX)?;
        manifest.check_tree()?;
        let plain = 4 + text.len() as u64 + manifest.content_bytes();
        if text.len() as u64 != length || sealed != plain + plain.div_ceil(CHUNK) * (SEALED_CHUNK - CHUNK) {
            return Err(EnvelopeError::Decrypt.into());
        }
        Ok((stream, manifest))
    }

    /// Returns whether the node with this key has signed the stream.
    #[must_use]
    pub fn is_from_node(&self, manifest: &CopyManifest, node: &Fingerprint) -> bool {
        manifest.author.as_ref().is_some_and(|author| author.is_node(&self.key, node))
    }

    /// Passes the contents of the next entry to `take`, in parts.
    ///
    /// # Errors
    /// If the stream is damaged, or `take` fails.
    pub fn read_entry(&mut self, entry: &CopyEntry, take: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut contents = self.by_ref().take(entry.content_bytes());
        while contents.limit() > 0 {
            let part = contents.fill_buf()?;
            let length = part.len();
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            take(part)?;
            contents.consume(length);
        }
        Ok(())
    }
}

impl BufRead for CopyReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.consumed == self.chunk.len() && self.left > 0 {
            // It is put back only once it is verified.
            let (mut chunk, length) = (std::mem::take(&mut self.chunk), self.left.min(SEALED_CHUNK));
            self.consumed = 0;
            chunk.resize(usize::try_from(length).map_err(io::Error::other)?, 0);
            self.source.read_exact(&mut chunk)?;
            self.key.open_chunk(self.next_index, length == self.left, &mut chunk).map_err(io::Error::other)?;
            (self.chunk, self.left, self.next_index) = (chunk, self.left - length, self.next_index + 1);
        }
        Ok(self.chunk.get(self.consumed..).unwrap_or_default())
    }

    fn consume(&mut self, amount: usize) {
        self.consumed += amount;
    }
}

impl io::Read for CopyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

/// Creates a file without a name on the disk of `directory`, which no crash leaves behind.
///
/// # Errors
/// If the directory is not writable.
pub fn create_unnamed_file(directory: &Path) -> Result<File, Failure> {
    let path =
        directory.join(format!(".lucia-{:.16}.pending", Digest::of(random::bytes::<8>()?.as_slice()).to_string()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    std::fs::remove_file(path)?;
    Ok(file)
}

/// Returns the SHA-256 of a file.
///
/// # Errors
/// If it cannot be read.
pub fn hash_file(file: File) -> io::Result<Digest> {
    let (mut hasher, mut source) = (Hasher::default(), BufReader::with_capacity(StreamKey::CHUNK, file));
    while let part @ [_, ..] = source.fill_buf()? {
        hasher.update(part);
        let length = part.len();
        source.consume(length);
    }
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use lucia_proto::test_support::key;

    use super::*;

    fn file_with(bytes: &[u8]) -> File {
        let mut file = create_unnamed_file(&std::env::temp_dir()).unwrap();
        file.write_all(bytes).unwrap();
        file
    }

    /// A directory in which each file has the first bytes of `source`.
    fn packer(source: &File, sizes: &[u64]) -> CopyPacker {
        let entry = |path: Option<String>, size| CopyEntry {
            path: path.map(|path| path.parse().unwrap()),
            mode: 0o600,
            size,
            sha256: None,
        };
        let files = sizes.iter().enumerate().map(|(number, size)| entry(Some(number.to_string()), Some(*size)));
        let manifest =
            CopyManifest { entries: [entry(None, None)].into_iter().chain(files).collect(), ..CopyManifest::default() };
        let source = source.try_clone().unwrap();
        let open = Box::new(move |_: &CopyEntry| Ok(source.try_clone()?));
        CopyPacker::new("test", &[Recipient::of_own_key(&key(1))], manifest, None, open).unwrap()
    }

    fn unpack(purpose: &str, stream: &[u8], reader: u8) -> Result<Vec<Vec<u8>>, Failure> {
        let (mut stream, manifest) = CopyReader::open(purpose, file_with(stream), &key(reader))?;
        let read = |entry| {
            let mut contents = Vec::new();
            stream.read_entry(entry, &mut |part| contents.write_all(part))?;
            Ok(contents)
        };
        manifest.entries.iter().skip(1).map(read).collect()
    }

    fn pattern() -> Vec<u8> {
        (0..100_000_u32).flat_map(u32::to_be_bytes).collect()
    }

    #[test]
    fn files_of_any_size_arrive_and_resume_anywhere() {
        let (bytes, source) = (pattern(), file_with(&pattern()));
        let to_boundary = CHUNK - packer(&source, &[CHUNK]).prefix.len() as u64;
        for sizes in [&[][..], &[0], &[to_boundary], &[to_boundary + 1], &[1, 0, CHUNK, 399_999, 0]] {
            let mut packer = packer(&source, sizes);
            let (listed, whole) = (packer.hash().unwrap(), packer.read_piece(0, 1 << 20).unwrap());
            assert_eq!(listed, OrderFile { sha256: Digest::of(&whole), size: packer.size() });
            let expected = Vec::from_iter(sizes.iter().map(|size| bytes[..usize::try_from(*size).unwrap()].to_vec()));
            assert!(unpack("test", &whole, 1).unwrap() == expected, "{sizes:?}");
            for offset in (0..whole.len()).step_by(20_011).chain([whole.len() - 1]) {
                let piece = packer.read_piece(offset as u64, PIECE_MIN).unwrap();
                assert!(!piece.is_empty() && whole[offset..].starts_with(&piece), "{sizes:?} from {offset}");
            }
        }
    }

    #[test]
    fn cut_reordered_or_redirected_stream_is_refused() {
        let mut packer = packer(&file_with(&pattern()), &[300_000]);
        let (whole, head, sealed) =
            (packer.read_piece(0, 1 << 20).unwrap(), packer.head.len(), usize::try_from(SEALED_CHUNK).unwrap());
        let (mut swapped, mut flipped) = (whole.clone(), whole.clone());
        swapped[head + sealed..head + 3 * sealed].rotate_left(sealed);
        *flipped.last_mut().unwrap() ^= 1;
        let longer = [&whole[..], &[0]].concat();
        for damaged in [&swapped, &flipped, &longer, &whole[..head], &whole[..head + sealed], &whole[..whole.len() - 1]]
        {
            assert!(unpack("test", damaged, 1).is_err());
        }
        assert!(unpack("test", &whole, 1).is_ok());
        assert!(unpack("other", &whole, 1).is_err() && unpack("test", &whole, 2).is_err());
    }

    #[test]
    fn changed_file_is_never_encrypted_twice() {
        let source = file_with(&pattern());
        let mut packer = packer(&source, &[300_000]);
        let before = packer.hash().unwrap();
        source.write_all_at(b"a log grows", 400_000).unwrap();
        assert_eq!(packer.hash().unwrap(), before);
        source.write_all_at(b"edited", 200_000).unwrap();
        assert!(packer.hash().is_err());
        assert_ne!(self::packer(&source, &[9]).hash().unwrap(), self::packer(&source, &[9]).hash().unwrap(), "a guess");
    }
}

//! Reads an etcd database file without running etcd. The file consists of bbolt pages, and its
//! `key` bucket stores every change of a key by revision. A plain search through the bytes would
//! also find data that was deleted long ago.

use std::io;

use super::SnapshotError;

/// The length of a bbolt page header, which has the page's ID, type, element count and overflow
/// page count.
const PAGE_HEADER_LEN: usize = 16;
const BRANCH_PAGE: u16 = 1;
const LEAF_PAGE: u16 = 2;
const META_PAGE: u16 = 4;

/// The length of a meta page's contents after the page header.
const META_LEN: usize = 64;
/// How many leading bytes of a meta page's contents its checksum covers.
const META_CHECKSUMMED_LEN: usize = 56;
const BBOLT_MAGIC: u32 = 0xed0c_daed;
const BBOLT_VERSION: u32 = 2;

/// The flag of a leaf element whose value is a bucket.
const BUCKET_FLAG: u32 = 1;
/// The length of a bucket's header, which an inline page may follow.
const BUCKET_HEADER_LEN: usize = 16;

/// The page sizes to try, as powers of two. The page size is usually 4 KiB, and equals the memory
/// page size of the machine that created the file.
const PAGE_SIZE_BITS: std::ops::RangeInclusive<u32> = 9..=16;

/// The maximum depth of a B+ tree. A deeper tree is treated as corrupt.
const MAX_TREE_DEPTH: usize = 32;

/// One write or deletion of a key in etcd's revision history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdKeyChange<'a> {
    pub key: &'a [u8],
    /// The value's offset in the file and its length. `None` if the key was deleted.
    pub value_location: Option<(u64, usize)>,
    /// The first bytes of the value, up to 64.
    pub value_prefix: &'a [u8],
}

/// How many leading bytes of each value an `EtcdKeyChange` includes.
const VALUE_PREFIX_LEN: usize = 64;

struct Database<R> {
    read: R,
    page_size: u64,
    /// The number of pages in the file.
    page_count: u64,
    /// How many more pages may be read. This limit ends the traversal if a corrupt file contains a
    /// cycle.
    page_budget: u64,
}

/// Calls `visit` for every key change in the database, oldest first. `read` returns the given
/// number of bytes at an offset of the file.
pub fn for_each_key_change(
    read: impl FnMut(u64, usize) -> io::Result<Vec<u8>>,
    mut visit: impl FnMut(EtcdKeyChange<'_>),
) -> Result<(), SnapshotError> {
    each_in_bucket(read, "key", &mut |offset, _, revision, value| {
        let deleted = revision.len() == TOMBSTONE_KEY_LEN;
        let (key, from, value) = parse_key_value(value)?;
        visit(EtcdKeyChange {
            key,
            value_location: (!deleted).then_some((offset + from as u64, value.len())),
            value_prefix: &value[..value.len().min(VALUE_PREFIX_LEN)],
        });
        Some(())
    })
}

/// Returns the cluster version that all etcd members agreed on, such as `3.6.0`. A new cluster has
/// none yet.
pub fn read_etcd_cluster_version(
    read: impl FnMut(u64, usize) -> io::Result<Vec<u8>>,
) -> Result<Option<String>, SnapshotError> {
    let mut version = None;
    each_in_bucket(read, "cluster", &mut |_, _, key, value| {
        if key == b"clusterVersion" {
            version = Some(String::from_utf8_lossy(value).into_owned());
        }
        Some(())
    })?;
    Ok(version)
}

fn each_in_bucket(
    read: impl FnMut(u64, usize) -> io::Result<Vec<u8>>,
    bucket: &str,
    visit: &mut ElementVisitor<'_>,
) -> Result<(), SnapshotError> {
    let (mut database, root) = Database::open(read)?;
    let mut found = None;
    database.walk_tree(root, 0, &mut |offset, flags, name, value| {
        if flags == BUCKET_FLAG && name == bucket.as_bytes() {
            found = Some((offset, value.to_vec()));
        }
        Some(())
    })?;
    let (offset, header) = found.ok_or_else(|| SnapshotError::MissingBucket {
        bucket: bucket.to_owned(),
    })?;
    match u64_at(&header, 0) {
        // A small bucket is stored inline, after its header.
        Some(0) => {
            let page = header.get(BUCKET_HEADER_LEN..).unwrap_or_default();
            visit_leaf_elements(offset + BUCKET_HEADER_LEN as u64, page, visit)
                .ok_or_else(|| corruption_error("an inline bucket"))
        }
        Some(root) => database.walk_tree(root, 0, visit),
        None => Err(corruption_error("a bucket header")),
    }
}

/// The length of the revision key of a deletion. A revision key is two 8-byte numbers with a
/// separator, and a deletion appends one marker byte.
const TOMBSTONE_KEY_LEN: usize = 18;

type ElementVisitor<'a> = dyn FnMut(u64, u32, &[u8], &[u8]) -> Option<()> + 'a;

impl<R: FnMut(u64, usize) -> io::Result<Vec<u8>>> Database<R> {
    /// Opens the database and returns it with the ID of its root page.
    fn open(mut read: R) -> Result<(Self, u64), SnapshotError> {
        let mut newest: Option<(MetaPage, u64)> = None;
        // There are two meta pages. Use the newer one unless it was only partly written.
        for offset in [0].into_iter().chain(PAGE_SIZE_BITS.map(|bits| 1 << bits)) {
            let page = read(offset, PAGE_HEADER_LEN + META_LEN).unwrap_or_default();
            let Some((meta, size)) = parse_meta_page(&page) else {
                continue;
            };
            let newer =
                newest.is_none_or(|(before, _)| before.transaction_id < meta.transaction_id);
            if newer && (offset == 0 || offset == size) {
                newest = Some((meta, size));
            }
        }
        let (meta, size) = newest.ok_or(SnapshotError::NotADatabase)?;
        let (pages, left) = (meta.pages, meta.pages);
        let database = Self {
            read,
            page_size: size,
            page_count: pages,
            page_budget: left,
        };
        Ok((database, meta.root))
    }

    fn walk_tree(
        &mut self,
        page: u64,
        depth: usize,
        visit: &mut ElementVisitor<'_>,
    ) -> Result<(), SnapshotError> {
        let corrupt = || corruption_error(&format!("page {page}"));
        if depth > MAX_TREE_DEPTH || page >= self.page_count {
            return Err(corrupt());
        }
        let offset = page.saturating_mul(self.page_size);
        let bytes = self
            .read_page(offset)
            .map_err(|error| SnapshotError::ReadPage { page, error })?;
        match u16_at(&bytes, 8) {
            Some(LEAF_PAGE) => visit_leaf_elements(offset, &bytes, visit).ok_or_else(corrupt),
            Some(BRANCH_PAGE) => {
                let count = usize::from(u16_at(&bytes, 10).ok_or_else(corrupt)?);
                for index in 0..count {
                    let child_page =
                        u64_at(&bytes, PAGE_HEADER_LEN + index * 16 + 8).ok_or_else(corrupt)?;
                    self.walk_tree(child_page, depth + 1, visit)?;
                }
                Ok(())
            }
            _ => Err(corrupt()),
        }
    }

    fn read_page(&mut self, offset: u64) -> io::Result<Vec<u8>> {
        let size = usize::try_from(self.page_size).map_err(io::Error::other)?;
        let mut bytes = (self.read)(offset, size)?;
        let overflow = u32_at(&bytes, 12).unwrap_or(0);
        self.page_budget = self
            .page_budget
            .checked_sub(1 + u64::from(overflow))
            .ok_or_else(|| {
                io::Error::other("the etcd database is corrupt: its pages form a cycle")
            })?;
        if overflow > 0 {
            let overflow = size.saturating_mul(overflow as usize);
            bytes.extend((self.read)(offset + self.page_size, overflow)?);
        }
        Ok(bytes)
    }
}

/// Calls `visit` for each element of the leaf page that starts at `offset` in the file.
fn visit_leaf_elements(offset: u64, page: &[u8], visit: &mut ElementVisitor<'_>) -> Option<()> {
    for index in 0..usize::from(u16_at(page, 10)?) {
        let element = PAGE_HEADER_LEN + index * 16;
        let [flags, position, key, value] =
            [0, 4, 8, 12].map(|field| u32_at(page, element + field));
        let from = element + position? as usize;
        let (key, value) = page
            .get(from..from + key? as usize + value? as usize)?
            .split_at(key? as usize);
        visit(offset + (from + key.len()) as u64, flags?, key, value)?;
    }
    Some(())
}

#[derive(Clone, Copy)]
struct MetaPage {
    root: u64,
    pages: u64,
    transaction_id: u64,
}

/// Parses a bbolt meta page and returns it with the database's page size. Returns `None` if the
/// page is invalid.
fn parse_meta_page(page: &[u8]) -> Option<(MetaPage, u64)> {
    let meta = page.get(PAGE_HEADER_LEN..PAGE_HEADER_LEN + META_LEN)?;
    let valid = u16_at(page, 8)? == META_PAGE
        && u32_at(meta, 0)? == BBOLT_MAGIC
        && u32_at(meta, 4)? == BBOLT_VERSION
        && u64_at(meta, META_CHECKSUMMED_LEN)? == fnv1a(&meta[..META_CHECKSUMMED_LEN]);
    let size = u64::from(u32_at(meta, 8)?);
    let meta = MetaPage {
        root: u64_at(meta, 16)?,
        pages: u64_at(meta, 40)?,
        transaction_id: u64_at(meta, 48)?,
    };
    valid.then_some((meta, size))
}

/// Computes the 64-bit FNV-1a hash, which bbolt uses as its checksum.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Parses a protobuf `KeyValue` message into its key (field 1), the value's offset and the value
/// (field 5). The entry with which a recovery bumps the revision has neither field.
fn parse_key_value(message: &[u8]) -> Option<(&[u8], usize, &[u8])> {
    let (mut offset, mut key, mut value) = (0, &[][..], (0, &[][..]));
    while offset < message.len() {
        let tag = varint(message, &mut offset)?;
        let number = varint(message, &mut offset)?;
        if tag & 7 == 2 {
            let end = offset.checked_add(usize::try_from(number).ok()?)?;
            let bytes = message.get(offset..end)?;
            match tag >> 3 {
                1 => key = bytes,
                5 => value = (offset, bytes),
                _ => {}
            }
            offset = end;
        }
    }
    Some((key, value.0, value.1))
}

fn varint(message: &[u8], offset: &mut usize) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *message.get(*offset)?;
        *offset += 1;
        number |= u64::from(byte & 127) << shift;
        if byte < 128 {
            return Some(number);
        }
    }
    None
}

fn corruption_error(what: &str) -> SnapshotError {
    SnapshotError::Corrupt {
        structure: what.to_owned(),
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    bytes_at(bytes, offset).map(u16::from_le_bytes)
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes_at(bytes, offset).map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    bytes_at(bytes, offset).map(u64::from_le_bytes)
}

#[cfg(test)]
#[allow(
    clippy::cast_possible_truncation,
    reason = "the test databases are small"
)]
mod tests {
    use super::*;

    const SIZE: usize = 4096;

    fn page(kind: u16, count: u16, extra: u32, content: &[u8]) -> Vec<u8> {
        let head = [
            &[0; 8][..],
            &kind.to_le_bytes(),
            &count.to_le_bytes(),
            &extra.to_le_bytes(),
        ];
        let mut page = [&head.concat()[..], content].concat();
        page.resize(SIZE * (extra as usize + 1), 0);
        page
    }

    fn leaf(extra: u32, elements: &[(u32, &[u8], &[u8])]) -> Vec<u8> {
        let (mut heads, mut data) = (Vec::new(), Vec::new());
        for (index, (flags, key, value)) in elements.iter().enumerate() {
            let place = (elements.len() - index) * 16 + data.len();
            for number in [*flags, place as u32, key.len() as u32, value.len() as u32] {
                heads.extend(number.to_le_bytes());
            }
            data.extend([*key, *value].concat());
        }
        page(
            LEAF_PAGE,
            elements.len() as u16,
            extra,
            &[heads, data].concat(),
        )
    }

    fn meta(root: u64, pages: u64, change: u64) -> Vec<u8> {
        let numbers = [BBOLT_MAGIC, BBOLT_VERSION, SIZE as u32, 0]
            .map(u32::to_le_bytes)
            .concat();
        let extra = [root, 0, 0, pages, change].map(u64::to_le_bytes).concat();
        let facts = [numbers, extra].concat();
        let sum = fnv1a(&facts).to_le_bytes();
        page(META_PAGE, 0, 0, &[&facts[..], &sum].concat())
    }

    fn change(key: &str, value: &[u8]) -> Vec<u8> {
        let mut message = vec![0x0a, key.len() as u8];
        message.extend(key.as_bytes());
        // The key's create revision, modification revision and version.
        message.extend([0x10, 0xac, 0x02, 0x18, 0xac, 0x02, 0x20, 1]);
        message.extend([
            0x2a,
            0x80 | (value.len() & 127) as u8,
            (value.len() >> 7) as u8,
        ]);
        message.extend(value);
        message
    }

    fn database(newest: u64) -> Vec<u8> {
        let revision =
            |number: u8, extra: &[u8]| [&[0; 7], &[number][..], b"_", &[0; 8], extra].concat();
        let large = [7; 5000];
        let branch = |pages: [u64; 2]| {
            let element = |page: u64| [&[0; 8][..], &page.to_le_bytes()].concat();
            page(BRANCH_PAGE, 2, 0, &pages.map(element).concat())
        };
        let bucket = [4, 0].map(u64::to_le_bytes).concat();
        [
            meta(3, 9, 6),
            meta(8, 9, newest),
            page(16, 0, 0, &[]),
            leaf(
                0,
                &[
                    (BUCKET_FLAG, b"auth", &[0; 32]),
                    (BUCKET_FLAG, b"key", &bucket),
                ],
            ),
            branch([5, 7]),
            leaf(
                1,
                &[
                    (0, &revision(1, b""), &change("a", b"one")),
                    (0, &revision(2, b""), &change("b", &large)),
                ],
            ),
            leaf(
                0,
                &[
                    (0, &revision(3, b"t"), b"\x0a\x01a"),
                    (0, &revision(4, b""), b""),
                ],
            ),
            // A stale page that another transaction has freed.
            leaf(0, &[(BUCKET_FLAG, b"key", &[0; 16])]),
        ]
        .concat()
    }

    fn part(file: &[u8], at: u64, length: usize) -> io::Result<Vec<u8>> {
        let part = file.get(at as usize..at as usize + length);
        part.map(<[u8]>::to_vec)
            .ok_or_else(|| io::Error::other("unexpected end of file"))
    }

    fn read(file: &[u8]) -> Result<Vec<(String, Option<usize>)>, SnapshotError> {
        let mut all = Vec::new();
        for_each_key_change(
            |at, length| part(file, at, length),
            |change| {
                if let Some((at, length)) = change.value_location {
                    let value = &file[at as usize..][..length];
                    assert!(value.starts_with(change.value_prefix));
                }
                let key = String::from_utf8_lossy(change.key).into_owned();
                all.push((key, change.value_location.map(|(_, length)| length)));
            },
        )?;
        Ok(all)
    }

    #[test]
    fn reads_puts_and_deletions_from_an_etcd_database_in_order() {
        let file = database(5);
        let expected = [
            ("a", Some(3)),
            ("b", Some(5000)),
            ("a", None),
            ("", Some(0)),
        ];
        assert_eq!(
            read(&file).unwrap(),
            expected.map(|(key, length)| (key.to_owned(), length))
        );
        // The newer of the two meta pages is used, unless its checksum is wrong.
        assert!(read(&database(7)).is_err());
        let mut cut = database(7);
        cut[SIZE + PAGE_HEADER_LEN + 20] ^= 1;
        assert_eq!(read(&cut).unwrap(), read(&file).unwrap());
    }

    #[test]
    fn reads_a_small_database_with_an_inline_bucket() {
        let entry = leaf(0, &[(0, &[7; 17], &change("a", b"one"))]);
        let bucket = [&[0; 16][..], &entry[..100]].concat();
        let file = [
            meta(2, 3, 1),
            meta(2, 3, 0),
            leaf(0, &[(BUCKET_FLAG, b"key", &bucket)]),
        ]
        .concat();
        assert_eq!(read(&file).unwrap(), [("a".to_owned(), Some(3))]);
        let at = file.windows(3).position(|part| part == b"one").unwrap();
        let mut found = None;
        for_each_key_change(
            |at, length| part(&file, at, length),
            |change| found = change.value_location,
        )
        .unwrap();
        assert_eq!(found, Some((at as u64, 3)));
    }

    #[test]
    fn corrupt_database_returns_an_error_without_panicking_or_looping() {
        let file = database(5);
        assert!(read(b"no database").is_err() && read(&[]).is_err());
        assert!(read(&file[..SIZE * 6]).is_err());
        let mut cyclic = file.clone();
        // Make the branch page its own second child.
        cyclic[SIZE * 4 + PAGE_HEADER_LEN + 24] = 4;
        assert!(read(&cyclic).is_err());
        for at in (0..file.len()).step_by(7) {
            let mut damaged = file.clone();
            damaged[at] ^= 0xff;
            let _ = read(&damaged);
        }
    }
}

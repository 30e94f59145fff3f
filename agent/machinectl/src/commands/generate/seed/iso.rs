//! Writes an ISO 9660 image with a few small files in its root directory (ECMA-119).
//!
//! The image has no Rock Ridge or Joliet names. Linux shows the name `USER-DATA.;1` as `user-data`.

const SECTOR: usize = 2048;

/// The fixed layout, in sectors. The first 16 sectors are unused.
const VOLUME_DESCRIPTOR: usize = 16;
const TERMINATOR: usize = 17;
const LITTLE_ENDIAN_PATH_TABLE: usize = 18;
const BIG_ENDIAN_PATH_TABLE: usize = 19;
const ROOT_DIRECTORY: usize = 20;
const FIRST_FILE: usize = 21;

/// Empty sectors at the end, because Linux reads ahead on a CD and fails beyond the last sector.
const PADDING: usize = 150;

const PATH_TABLE_BYTES: usize = 10;
const DIRECTORY_FLAG: u8 = 2;

/// Returns the image. The directory has one sector, which is enough for 30 short names.
pub(super) fn build_image(label: &str, mut files: Vec<(&str, &[u8])>) -> Vec<u8> {
    files.sort_unstable();
    let data_sectors: usize = files
        .iter()
        .map(|(_, data)| data.len().div_ceil(SECTOR))
        .sum();
    let sectors = FIRST_FILE + data_sectors + PADDING;
    let mut image = vec![0; sectors * SECTOR];
    let mut write = |sector: usize, bytes: &[u8]| {
        image[sector * SECTOR..][..bytes.len()].copy_from_slice(bytes);
    };
    let root = |name| directory_record(&[name], ROOT_DIRECTORY, SECTOR, DIRECTORY_FLAG);
    // The names 0 and 1 stand for the directory itself and its parent.
    let (mut directory, mut next) = ([root(0), root(1)].concat(), FIRST_FILE);
    for (name, data) in files {
        let name = format!("{}.;1", name.to_ascii_uppercase());
        directory.extend(directory_record(name.as_bytes(), next, data.len(), 0));
        write(next, data);
        next += data.len().div_ceil(SECTOR);
    }
    write(ROOT_DIRECTORY, &directory);
    let location = both_endian(ROOT_DIRECTORY);
    write(
        LITTLE_ENDIAN_PATH_TABLE,
        &[&[1, 0], &location[..4], &[1, 0]].concat(),
    );
    write(
        BIG_ENDIAN_PATH_TABLE,
        &[&[1, 0], &location[4..], &[0, 1]].concat(),
    );
    write(
        VOLUME_DESCRIPTOR,
        &volume_descriptor(label, sectors, &root(0)),
    );
    write(TERMINATOR, b"\xffCD001\x01");
    image
}

fn volume_descriptor(label: &str, sectors: usize, root: &[u8]) -> Vec<u8> {
    let mut descriptor = vec![0; SECTOR];
    let mut write =
        |at: usize, bytes: &[u8]| descriptor[at..][..bytes.len()].copy_from_slice(bytes);
    write(0, b"\x01CD001\x01");
    // The system and volume identifiers.
    write(8, format!("{:32}{label:32}", "").as_bytes());
    write(80, &both_endian(sectors));
    // The number of volumes, this volume's number, and the sector size, each in both byte orders.
    write(120, &[1, 0, 0, 1, 1, 0, 0, 1, 0, 8, 8, 0]);
    write(132, &both_endian(PATH_TABLE_BYTES));
    write(140, &both_endian(LITTLE_ENDIAN_PATH_TABLE)[..4]);
    write(148, &both_endian(BIG_ENDIAN_PATH_TABLE)[4..]);
    write(156, root);
    // The publisher and similar texts are blank, and the four dates are unspecified.
    write(190, &[b' '; 623]);
    write(813, &b"0000000000000000\0".repeat(4));
    // The version of the directory format.
    write(881, &[1]);
    descriptor
}

fn directory_record(name: &[u8], sector: usize, bytes: usize, flags: u8) -> Vec<u8> {
    let byte = |number: usize| u8::try_from(number).unwrap_or(u8::MAX);
    let length = (33 + name.len()).next_multiple_of(2);
    let mut record = vec![byte(length), 0];
    record.extend(both_endian(sector));
    record.extend(both_endian(bytes));
    // The date is 1 January 1970.
    record.extend([70, 1, 1, 0, 0, 0, 0]);
    // The file is not interleaved, and is on volume 1.
    record.extend([flags, 0, 0, 1, 0, 0, 1, byte(name.len())]);
    record.extend(name);
    record.resize(length, 0);
    record
}

/// Encodes a 32-bit number in little-endian and then in big-endian order.
fn both_endian(number: usize) -> Vec<u8> {
    let number = u32::try_from(number).unwrap_or(u32::MAX);
    [number.to_le_bytes(), number.to_be_bytes()].concat()
}

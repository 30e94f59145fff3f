//! Splits a backup file into upload parts, and encrypts it with age if recipients are configured.

use std::cell::RefCell;
use std::fs::File;
use std::io::{Read, Write};
use std::rc::Rc;

use age::stream::StreamWriter;
use age::{Encryptor, Recipient};
use anyhow::{Context, anyhow};

/// The size of one upload part, in bytes. S3 requires at least 5 MiB for every part but the last,
/// and allows at most 10000 parts.
pub const UPLOAD_PART_SIZE: usize = 16 << 20;

const READ_BUFFER_SIZE: usize = 256 << 10;

/// Reads a backup file as a sequence of upload parts, optionally encrypted.
pub struct UploadPartReader {
    file: File,
    output: Rc<RefCell<Vec<u8>>>,
    encoding: Option<Encoding>,
}

enum Encoding {
    Plain,
    Encrypted(StreamWriter<SharedBuffer>),
}

#[derive(Clone)]
struct SharedBuffer(Rc<RefCell<Vec<u8>>>);

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.borrow_mut().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl UploadPartReader {
    /// Creates a reader that encrypts `file` for the age `recipients`. Without recipients, the file
    /// is not encrypted.
    pub fn new(file: File, recipients: &[String]) -> anyhow::Result<Self> {
        let output = Rc::default();
        let encoding = match recipients {
            [] => Encoding::Plain,
            recipients => {
                let keys: Vec<_> = recipients
                    .iter()
                    .map(|key| parse_recipient(key))
                    .collect::<Result<_, _>>()?;
                let encryptor = Encryptor::with_recipients(keys.iter().map(|key| &**key))
                    .context("cannot encrypt the backup for the configured age recipients")?;
                Encoding::Encrypted(encryptor.wrap_output(SharedBuffer(Rc::clone(&output)))?)
            }
        };
        Ok(Self {
            file,
            output,
            encoding: Some(encoding),
        })
    }

    /// Returns the next upload part, or `None` at the end of the file.
    pub fn next_part(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        let mut buffer = vec![0; READ_BUFFER_SIZE];
        while self.output.borrow().len() < UPLOAD_PART_SIZE {
            let Some(encoding) = &mut self.encoding else {
                break;
            };
            let read = self
                .file
                .read(&mut buffer)
                .context("cannot read the etcd backup file")?;
            match encoding {
                Encoding::Plain => self.output.borrow_mut().extend_from_slice(&buffer[..read]),
                Encoding::Encrypted(writer) => writer.write_all(&buffer[..read])?,
            }
            if read == 0
                && let Some(Encoding::Encrypted(writer)) = self.encoding.take()
            {
                writer.finish()?;
            }
        }
        let mut output = self.output.borrow_mut();
        let length = output.len().min(UPLOAD_PART_SIZE);
        let rest = output.split_off(length);
        let part = std::mem::replace(&mut *output, rest);
        Ok((!part.is_empty()).then_some(part))
    }
}

#[expect(
    deprecated,
    reason = "age deprecates X25519 recipients because they are not post-quantum, but most users \
              still have them; config validation warns about them"
)]
fn parse_recipient(text: &str) -> anyhow::Result<Box<dyn Recipient>> {
    if let Ok(key) = text.parse::<age::x25519::Recipient>() {
        return Ok(Box::new(key));
    }
    let key = text.parse::<age::pq::Recipient>();
    key.map(|key| Box::new(key) as Box<dyn Recipient>)
        .map_err(|why| anyhow!("{text} is not a valid age public key: {why}"))
}

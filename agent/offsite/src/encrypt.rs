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
pub const PART: usize = 16 << 20;

const READ: usize = 256 << 10;

/// Reads a backup file as a sequence of upload parts, optionally encrypted.
pub struct Parts {
    file: File,
    done: Rc<RefCell<Vec<u8>>>,
    way: Option<Way>,
}

enum Way {
    Plain,
    Encrypted(StreamWriter<Shared>),
}

#[derive(Clone)]
struct Shared(Rc<RefCell<Vec<u8>>>);

impl Write for Shared {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.borrow_mut().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Parts {
    /// Creates a reader that encrypts `file` for the age `recipients`. Without recipients, the file
    /// is not encrypted.
    pub fn new(file: File, recipients: &[String]) -> anyhow::Result<Self> {
        let done = Rc::default();
        let way = match recipients {
            [] => Way::Plain,
            recipients => {
                let whom: Vec<_> = recipients
                    .iter()
                    .map(|one| recipient(one))
                    .collect::<Result<_, _>>()?;
                let encryptor = Encryptor::with_recipients(whom.iter().map(|one| &**one))
                    .context("cannot encrypt the backup for the configured age recipients")?;
                Way::Encrypted(encryptor.wrap_output(Shared(Rc::clone(&done)))?)
            }
        };
        Ok(Self {
            file,
            done,
            way: Some(way),
        })
    }

    /// Returns the next upload part, or `None` at the end of the file.
    pub fn next(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        let mut buffer = vec![0; READ];
        while self.done.borrow().len() < PART {
            let Some(way) = &mut self.way else { break };
            let read = self.file.read(&mut buffer).context("cannot read the etcd backup file")?;
            match way {
                Way::Plain => self.done.borrow_mut().extend_from_slice(&buffer[..read]),
                Way::Encrypted(writer) => writer.write_all(&buffer[..read])?,
            }
            if read == 0
                && let Some(Way::Encrypted(writer)) = self.way.take()
            {
                writer.finish()?;
            }
        }
        let mut done = self.done.borrow_mut();
        let length = done.len().min(PART);
        let rest = done.split_off(length);
        let part = std::mem::replace(&mut *done, rest);
        Ok((!part.is_empty()).then_some(part))
    }
}

#[expect(
    deprecated,
    reason = "most users still have X25519 keys, which are not post-quantum; a config warning tells them so"
)]
fn recipient(text: &str) -> anyhow::Result<Box<dyn Recipient>> {
    if let Ok(one) = text.parse::<age::x25519::Recipient>() {
        return Ok(Box::new(one));
    }
    let one = text.parse::<age::pq::Recipient>();
    one.map(|one| Box::new(one) as Box<dyn Recipient>)
        .map_err(|why| anyhow!("{text} is not a valid age public key: {why}"))
}

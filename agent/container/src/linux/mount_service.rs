//! Mounts the `/usr` of the inactive A/B slot for a machine, because a user namespace may not mount
//! erofs. [`machine_plan::storage::container::MOUNT_SOCKET`] describes the protocol.

use std::fs::Permissions;
use std::io::{IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use machine_plan::storage::container::TABLE_FILE;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tokio::net::UnixListener;

use super::volume::Volume;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the socket, for the machine's root only.
pub fn listen(path: &Path, owner: u32) -> anyhow::Result<UnixListener> {
    let listen = || {
        let listener = UnixListener::bind(path)?;
        std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
        chown(path, Some(owner), Some(owner)).map(|()| listener)
    };
    listen().context("cannot create the socket for the machine's mount requests")
}

/// Answers requests one at a time, and never returns. `boot` is the boot volume's mount point.
pub async fn serve(listener: &UnixListener, boot: &Path) {
    loop {
        let Ok(stream) = listener
            .accept()
            .await
            .and_then(|(stream, _)| stream.into_std())
        else {
            tokio::time::sleep(REQUEST_TIMEOUT).await;
            continue;
        };
        let boot = PathBuf::from(boot);
        // The machine reports a failure, which it sees as an error text or as a closed connection.
        let _ = tokio::task::spawn_blocking(move || {
            answer(&stream, &boot).or_else(|error| write!(&stream, "{error:#}"))
        })
        .await;
    }
}

fn answer(mut stream: &UnixStream, boot: &Path) -> anyhow::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let mut number = [0];
    stream.read_exact(&mut number)?;
    let usr = Volume::usr(&boot.join(format!("{TABLE_FILE}{}", number[0])))?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (mut control, mounts) = (SendAncillaryBuffer::new(&mut space), [usr.mount.as_fd()]);
    control.push(SendAncillaryMessage::ScmRights(&mounts));
    sendmsg(
        stream,
        &[IoSlice::new(b"\n")],
        &mut control,
        SendFlags::NOSIGNAL,
    )?;
    Ok(())
}

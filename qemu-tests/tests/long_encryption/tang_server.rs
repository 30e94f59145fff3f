//! Debian 13's `tangd` behind a loopback port. The package is only unpacked, so no service starts.

use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use qemu_tests::{peer_script, run};

pub struct TangServer {
    pub port: u16,
    pub thumbprint: String,
    is_running: Arc<AtomicBool>,
}

impl TangServer {
    /// Starts a server with new keys in the directory `keys`. It listens until the test's process ends.
    pub fn start(keys: &Path) -> anyhow::Result<Self> {
        let tools = run(&peer_script("encryption-tools.sh"), &[], &[], 600)?;
        ensure!(tools.code == 0, "{}", tools.stderr);
        let root = tools.stdout.trim().to_owned();
        std::fs::create_dir_all(keys)?;
        let jose = |arguments: &str| -> anyhow::Result<String> {
            let output = unpacked(&root, "bin/jose")
                .args(arguments.split(' '))
                .current_dir(keys)
                .output()?;
            ensure!(output.status.success(), "{output:?}");
            Ok(String::from_utf8(output.stdout)?)
        };
        jose(r#"jwk gen -i {"alg":"ES512"} -o sign.jwk"#)?;
        jose(r#"jwk gen -i {"alg":"ECMR"} -o exchange.jwk"#)?;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let server = Self {
            port: listener.local_addr()?.port(),
            thumbprint: jose("jwk thp -a S256 -i sign.jwk")?,
            is_running: Arc::new(AtomicBool::new(true)),
        };
        let (is_running, keys) = (Arc::clone(&server.is_running), keys.to_owned());
        std::thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                if is_running.load(Ordering::Relaxed) {
                    let mut tangd = unpacked(&root, "libexec/tangd");
                    tangd.arg(&keys);
                    std::thread::spawn(move || serve(tangd, stream));
                }
            }
        });
        Ok(server)
    }

    /// A server that is not running closes every connection.
    pub fn set_running(&self, is_running: bool) {
        eprintln!("Tang on port {} is running: {is_running}", self.port);
        self.is_running.store(is_running, Ordering::Relaxed);
    }
}

fn serve(mut tangd: Command, stream: TcpStream) -> std::io::Result<()> {
    tangd.stdin(OwnedFd::from(stream.try_clone()?));
    tangd.stdout(OwnedFd::from(stream)).status().map(drop)
}

/// Runs a program with the libraries that were unpacked beside it, which may be newer than the host's.
fn unpacked(root: &str, program: &str) -> Command {
    let libraries = format!("{root}/usr/lib/x86_64-linux-gnu");
    let mut command = Command::new(format!("{libraries}/ld-linux-x86-64.so.2"));
    command
        .arg("--library-path")
        .arg(libraries)
        .arg(format!("{root}/usr/{program}"));
    command
}

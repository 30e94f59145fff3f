//! Renders the configuration for remote syslog. systemd-netlogd reads the journal and sends it to a
//! local socat relay, which forwards it to the server.
//!
//! The relay is needed because netlogd resolves the server's name only once, writes no line endings
//! over TLS, and cannot tell a dead server from a slow one. The relay listens only while the server
//! is reachable, so netlogd waits during an outage and then resumes where it stopped.

use machine_config::{MachineConfig, SyslogSettings};

use crate::render::files::RenderedFile;

/// The paths of the syslog files: systemd-netlogd's config, the relay's server settings, and the CA
/// certificate that the relay trusts.
pub const SYSLOG_FILES: [&str; 3] = [
    "/etc/systemd/netlogd.conf",
    "/etc/machined-syslog/server.env",
    "/etc/machined-syslog/ca.crt",
];

/// The loopback port on which netlogd reaches the relay. Unprivileged processes cannot listen on a
/// port this low.
const RELAY_PORT: u16 = 254;

/// The socat options that drop the connection if the server acknowledges neither data nor
/// keepalives for 30 seconds. By default the kernel waits 15 minutes and keeps accepting log lines
/// in that time.
const DEAD_PEER_OPTIONS: &str =
    "connect-timeout=10,keepalive,keepidle=30,keepintvl=10,keepcnt=3,setsockopt-int=6:18:30000";

/// Renders the files for remote syslog. Returns none if the config has no syslog server.
pub(super) fn render_syslog_files(config: &MachineConfig) -> Vec<RenderedFile> {
    let Some(syslog) = config.syslog() else {
        return Vec::new();
    };
    let [netlogd, server, ca_path] = SYSLOG_FILES;
    let transport = match syslog.protocol {
        "udp" => "udp",
        _ => "tcp",
    };
    let conf = format!(
        "[Network]\nAddress=127.0.0.1:{RELAY_PORT}\nProtocol={transport}\nConnectionRetrySec=10\n"
    );
    let mut files = vec![
        RenderedFile::world_readable(netlogd, conf),
        RenderedFile::world_readable(server, relay_environment(syslog)),
    ];
    if let Some(ca) = &syslog.ca {
        files.push(RenderedFile::world_readable(ca_path, ca.as_str()));
    }
    files
}

/// Returns the environment file with the arguments of the socat relay. socat connects to the server
/// first and only then listens.
fn relay_environment(syslog: &SyslogSettings) -> String {
    let server = &syslog.server;
    let (options, remote, local) = match syslog.protocol {
        "udp" => ("-U -b 65536", format!("UDP:{server}"), "UDP-RECV"),
        "tls" => {
            // Verify the certificate's signature but not its host name.
            let verification = format!(
                "verify=1,cafile={},openssl-commonname=,no-sni",
                SYSLOG_FILES[2]
            );
            let remote = format!("OPENSSL:{server},{verification},{DEAD_PEER_OPTIONS}");
            ("-t 0", remote, "TCP-LISTEN")
        }
        _ => (
            "-t 0",
            format!("TCP:{server},{DEAD_PEER_OPTIONS}"),
            "TCP-LISTEN",
        ),
    };
    // `linger=0` resets the connection, so netlogd notices a disconnect at once and sends the line
    // again.
    let local = match syslog.protocol {
        "udp" => format!("{local}:{RELAY_PORT},bind=127.0.0.1"),
        _ => format!("{local}:{RELAY_PORT},bind=127.0.0.1,reuseaddr,linger=0"),
    };
    format!("HOW={options}\nTHERE={remote}\nHERE={local}\n")
}

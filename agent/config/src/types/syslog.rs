//! Settings for forwarding a machine's logs to a syslog server.

/// The remote syslog server that a machine forwards its logs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyslogSettings {
    /// The transport: `"tls"`, `"tcp"` or `"udp"`.
    pub protocol: &'static str,
    /// The syslog server's address as `HOST:PORT`.
    pub server: String,
    /// The CA certificate that verifies the server, in PEM format. Always present if the protocol
    /// is `"tls"`.
    pub ca: Option<String>,
}

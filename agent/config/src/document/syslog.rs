//! Log forwarding.

use schemars::JsonSchema;
use serde::Deserialize;

/// Forwards the logs of the machine's own services, including the audit log, to a syslog server. Lines that are logged while the server is
/// down are sent later, if the machine still has them. Pod logs are not forwarded: use a log agent in the cluster. A plain string sets
/// `server`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Syslog", extend("x-text" = "server"))]
pub(crate) struct SyslogSection {
    /// The server, which must accept RFC 5424 messages: `tls://HOST:PORT`, `tcp://HOST:PORT` or `udp://HOST:PORT`. `tcp` and `udp` are not
    /// encrypted. The port defaults to 6514 for `tls`, and otherwise to 514.
    pub(crate) server: String,
    /// For `tls`, the server's CA certificate in PEM. The server's name is not verified, so use a private CA.
    pub(crate) ca: Option<String>,
}

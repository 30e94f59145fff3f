//! Where a machine's logs go.

use schemars::JsonSchema;
use serde::Deserialize;

/// Sends all that the machine's own programs log, the audit log included, to a collector. What is logged while
/// that is away is sent later, as far back as the machine keeps it. Pods' logs are for a program in the cluster. A text in its
/// place is the `server`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Syslog", extend("x-text" = "server"))]
pub(crate) struct SyslogSection {
    /// The collector, which takes syslog's format of RFC 5424: `tls://HOST:PORT`, or `tcp://` or `udp://`, by which anybody on the way reads
    /// them. Without a port it is 6514 for `tls`, and 514.
    pub(crate) server: String,
    /// For `tls`: the certificate of the authority that has signed the server's, PEM. The name in that is not compared, so it should
    /// be an authority of your own.
    pub(crate) ca: Option<String>,
}

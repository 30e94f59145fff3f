//! Validates the settings for forwarding logs to a syslog server.

use super::egress::authority;
use crate::document::SyslogSection;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Endpoint, Syslog};

/// The supported syslog protocols, each with its default port.
const PROTOCOLS: [(&str, u16); 3] = [("tls", 6514), ("tcp", 514), ("udp", 514)];

/// Validates `machine.syslog`.
pub(super) fn judge(
    section: Option<SyslogSection>,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<Syslog> {
    let SyslogSection { server, ca } = section?;
    if let Some(Err(fault)) = ca.as_deref().map(authority) {
        report.value(&at.key("ca"), fault);
    }
    let (protocol, server) = match read(&server) {
        Ok(read) => read,
        Err(fault) => {
            report.value(&at.key("server"), fault);
            return None;
        }
    };
    match (protocol, &ca) {
        ("tls", None) => {
            let fault = Fault::new("is required with tls://, to verify the syslog server's certificate");
            report.value(
                &at.key("ca"),
                fault.hint("use the certificate of the CA that signed the server's certificate"),
            );
        }
        ("tls", Some(_)) | (_, None) => {}
        (_, Some(_)) => {
            let fault = Fault::new(format!("a CA certificate has no effect with {protocol}"));
            report.value(
                &at.key("ca"),
                fault.hint("use a tls:// server URL, or remove ca"),
            );
        }
    }
    Some(Syslog {
        protocol,
        server,
        ca,
    })
}

fn read(text: &str) -> Result<(&'static str, String), Fault> {
    const SHAPE: &str = "write the URL as tls://HOST:PORT, tcp://HOST:PORT or udp://HOST:PORT";
    let known = PROTOCOLS.into_iter().find_map(|(protocol, port)| {
        let rest = text.strip_prefix(protocol)?.strip_prefix("://")?;
        Some((protocol, port, rest.trim_end_matches('/')))
    });
    let (protocol, port, rest) =
        known.ok_or_else(|| Fault::new("is not a valid syslog server URL").hint(SHAPE))?;
    let server: Endpoint = rest
        .parse()
        .map_err(|_| Fault::new("is not a valid syslog server URL").hint(SHAPE))?;
    let host = match server.host() {
        host if host.contains(':') => format!("[{host}]"),
        host => host.to_owned(),
    };
    let port = if rest.len() > host.len() {
        server.port()
    } else {
        port
    };
    Ok((protocol, format!("{host}:{port}")))
}

#[cfg(test)]
mod tests {
    use super::read;

    #[test]
    fn a_server_has_a_way_a_host_and_a_port() {
        for (text, expected) in [
            ("tls://logs.lan", Some(("tls", "logs.lan:6514"))),
            ("tcp://192.0.2.5:1514/", Some(("tcp", "192.0.2.5:1514"))),
            ("udp://192.0.2.5", Some(("udp", "192.0.2.5:514"))),
            ("udp://[fd00::5]", Some(("udp", "[fd00::5]:514"))),
            ("tcp://[fd00::5]:6443", Some(("tcp", "[fd00::5]:6443"))),
            ("tcp://logs.lan:0", None),
            ("tcp://", None),
            ("tcp://a\nProtocol=udp", None),
            ("tcp://user@logs.lan", None),
            ("https://logs.lan", None),
            ("logs.lan:514", None),
        ] {
            let read = read(text).ok();
            let read = read
                .as_ref()
                .map(|(protocol, server)| (*protocol, server.as_str()));
            assert_eq!(read, expected, "{text}");
        }
    }
}

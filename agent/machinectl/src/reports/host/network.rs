//! Formats the result of `host network`.

use machined_proto::v1::{GetHostNetworkResponse, HostLink};

use super::text::{escape, size, table};
use crate::output::pluralize;

/// The offloads that are shown without `--all`, with ethtool's short names.
const COMMON_OFFLOADS: [(&str, &str); 7] = [
    ("rx-checksumming", "rx"),
    ("tx-checksumming", "tx"),
    ("scatter-gather", "sg"),
    ("tcp-segmentation-offload", "tso"),
    ("generic-segmentation-offload", "gso"),
    ("generic-receive-offload", "gro"),
    ("large-receive-offload", "lro"),
];

const MAIN_TABLE: u32 = 254;

pub(super) fn format_network(network: &GetHostNetworkResponse, all: bool) -> String {
    let (links, hidden): (Vec<_>, Vec<_>) =
        network.links.iter().partition(|link| all || !link.pod_link);
    let routes = network
        .routes
        .iter()
        .filter(|route| !hidden.iter().any(|link| link.name == route.link));
    let routes = routes.map(|route| {
        [
            match route.kind.as_str() {
                "unicast" => route.destination.clone(),
                kind => format!("{} ({kind})", route.destination),
            },
            route.gateway.clone(),
            route.link.clone(),
            route.metric.to_string(),
            match route.table {
                MAIN_TABLE => "main".to_owned(),
                number => number.to_string(),
            },
        ]
    });
    let listeners = network.listeners.iter().map(|listener| {
        [
            format!("{}/{}", listener.port, listener.protocol),
            listener.address.clone(),
            listener.owner.clone(),
        ]
    });
    let mut sections = vec![
        link_table(&links),
        counter_table(&links),
        driver_table(&links, all),
        table(["ROUTE", "GATEWAY", "LINK", "METRIC", "TABLE"], routes),
        match network.resolvers.join(", ").as_str() {
            "" => "DNS servers: none\n".to_owned(),
            servers => format!("DNS servers: {}\n", escape(servers)),
        },
        table(["LISTENING", "ADDRESS", "UNIT OR POD"], listeners),
    ];
    if !hidden.is_empty() {
        sections.push(format!(
            "{} not shown; use --all\n",
            pluralize(hidden.len(), "pod link")
        ));
    }
    sections.join("\n")
}

fn link_table(links: &[&HostLink]) -> String {
    let rows = links.iter().map(|link| {
        [
            link.name.clone(),
            link.kind.clone(),
            link.state.clone(),
            link.mtu.to_string(),
            link.mac.clone(),
            link.master.clone(),
            link.addresses.join(" "),
        ]
    });
    table(
        [
            "LINK",
            "TYPE",
            "STATE",
            "MTU",
            "MAC",
            "MEMBER OF",
            "ADDRESSES",
        ],
        rows,
    )
}

fn counter_table(links: &[&HostLink]) -> String {
    let rows = links.iter().map(|link| {
        [
            link.name.clone(),
            size(link.rx_bytes),
            size(link.tx_bytes),
            format!("{}/{}", link.rx_errors, link.tx_errors),
            format!("{}/{}", link.rx_dropped, link.tx_dropped),
            link.carrier_changes.to_string(),
        ]
    });
    table(
        [
            "LINK",
            "RECEIVED",
            "SENT",
            "ERRORS RX/TX",
            "DROPS RX/TX",
            "CARRIER CHANGES",
        ],
        rows,
    )
}

fn driver_table(links: &[&HostLink], all: bool) -> String {
    let offloads = |names: &[String]| {
        if all {
            return names.join(" ");
        }
        let common = COMMON_OFFLOADS
            .iter()
            .filter(|(long, _)| names.iter().any(|name| name == long));
        common
            .map(|(_, short)| *short)
            .collect::<Vec<_>>()
            .join(" ")
    };
    let ring = |current: u32, max: u32| {
        if max == 0 {
            String::new()
        } else {
            format!("{current} of {max}")
        }
    };
    let with_settings = links
        .iter()
        .filter(|link| !link.offloads_on.is_empty() || !link.offloads_off.is_empty());
    let rows = with_settings.map(|link| {
        [
            link.name.clone(),
            link.driver.clone(),
            match link.speed_mbps {
                0 => String::new(),
                speed => format!("{speed} Mb/s"),
            },
            ring(link.rx_ring, link.rx_ring_max),
            ring(link.tx_ring, link.tx_ring_max),
            offloads(&link.offloads_on),
            offloads(&link.offloads_off),
        ]
    });
    table(
        [
            "LINK",
            "DRIVER",
            "SPEED",
            "RX RING",
            "TX RING",
            "OFFLOADS ON",
            "OFFLOADS OFF",
        ],
        rows,
    )
}

//! Runs etcd as a systemd unit, with the certificates and settings in Kubespray's layout.

use serde_json::json;

use crate::scenario::Scenario;

pub const DIRECTORY: &str = "/etc/ssl/etcd/ssl";

/// A value that the new members must import.
pub const QUOTA: u64 = 2_500_000_000;

const UNIT: &str = "[Service]
EnvironmentFile=/etc/etcd.env
ExecStart=/usr/bin/etcd
Restart=always
RestartSec=10s
";

impl Scenario {
    /// Starts the members `etcd1`, `etcd2` and so on, and points kubeadm at them. The CA and all
    /// certificates are in `../host-files`, from which later machines get them.
    pub fn create_host_etcd(&mut self, names: &[&'static str]) -> anyhow::Result<()> {
        self.step("start etcd on the hosts");
        let addresses: Vec<_> = names.iter().map(|name| self.address(name)).collect();
        let list = |entry: &dyn Fn(usize, &str) -> String| {
            let entries = addresses.iter().zip(1..);
            let entries = entries.map(|(address, number)| entry(number, address));
            entries.collect::<Vec<_>>()
        };
        let sans = list(&|_, address| format!("IP:{address}")).join(",");
        let members = list(&|number, address| format!("etcd{number}=https://{address}:2380"));
        self.sh(&format!(
            "mkdir -p ../host-files{DIRECTORY} ../etcd-client; cd ../host-files{DIRECTORY}
             openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=etcd-ca -days 36500 \
                 -keyout ca-key.pem -out ca.pem
             for name in member node; do
                 openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=etcd-$name -CA ca.pem \
                     -CAkey ca-key.pem -keyout $name-key.pem -out $name.pem \
                     -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,{sans} \
                     -addext extendedKeyUsage=clientAuth,serverAuth
             done
             client=$HOME/etcd-client/healthcheck-client
             cp ca.pem $HOME/etcd-client/ca.crt; cp node.pem $client.crt; cp node-key.pem $client.key"
        ))?;
        for (index, name) in names.iter().enumerate() {
            let address = &addresses[index];
            let mut settings = format!(
                "ETCD_NAME=etcd{}
ETCD_DATA_DIR=/var/lib/etcd
ETCD_ADVERTISE_CLIENT_URLS=https://{address}:2379
ETCD_LISTEN_CLIENT_URLS=https://{address}:2379,https://127.0.0.1:2379
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://{address}:2380
ETCD_LISTEN_PEER_URLS=https://{address}:2380
ETCD_INITIAL_CLUSTER={}
ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd
ETCD_ELECTION_TIMEOUT=5000
ETCD_HEARTBEAT_INTERVAL=250
ETCD_AUTO_COMPACTION_RETENTION=8
ETCD_QUOTA_BACKEND_BYTES={QUOTA}
",
                index + 1,
                members.join(",")
            );
            for prefix in ["ETCD", "ETCD_PEER"] {
                settings += &format!(
                    "{prefix}_TRUSTED_CA_FILE={DIRECTORY}/ca.pem
{prefix}_CERT_FILE={DIRECTORY}/member.pem
{prefix}_KEY_FILE={DIRECTORY}/member-key.pem
{prefix}_CLIENT_CERT_AUTH=true
"
                );
            }
            let node = self.old_machine(name)?.0;
            node.write_file("/etc/etcd.env", settings.as_bytes())?;
            node.write_file("/etc/systemd/system/etcd.service", UNIT.as_bytes())?;
            node.sh(
                "echo systemctl start etcd >>/etc/rc.local; sh -e /etc/rc.local",
                30,
            )?;
        }
        self.kubeadm["cluster"]["etcd"]["external"] = json!({
            "endpoints": list(&|_, address| format!("https://{address}:2379")),
            "caFile": format!("{DIRECTORY}/ca.pem"),
            "certFile": format!("{DIRECTORY}/node.pem"),
            "keyFile": format!("{DIRECTORY}/node-key.pem"),
        });
        Ok(())
    }
}

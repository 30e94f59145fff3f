//! The baseline for the endpoint benchmark: keepalived and haproxy on each control plane,
//! configured as in kubeadm's high availability guide (kubernetes/kubeadm,
//! docs/ha-considerations.md). They run alongside machined's virtual IP, in front of the same API
//! servers.
//!
//! If versions of the guide differ, this uses the settings that detect more failures: `/healthz`
//! over TLS rather than a TLS hello, and a script that fails on any status other than 200.

use qemu_tests::netns::Cluster;

/// The baseline's virtual IP. Its haproxy serves the Kubernetes API on [`PORT`].
pub const ADDRESS: &str = "192.0.2.101";
pub const PORT: u16 = 8443;

const FOLDER: &str = "/etc/guide";

/// Starts keepalived and haproxy on a running machine. The first machine in `all` is the VRRP
/// master.
pub fn start(cluster: &mut Cluster, name: &str, all: &[&str]) -> anyhow::Result<()> {
    let mut servers = String::new();
    for server in all {
        let at = cluster.node(server)?.address.clone();
        servers.push_str(&format!(
            "    server {server} {at}:6443 check verify none\n"
        ));
    }
    let first = all.first() == Some(&name);
    let node = cluster.node(name)?;
    node.console("is serving the machine API", 120)?;
    for (file, content) in [
        ("keepalived.conf", keepalived(first)),
        ("haproxy.cfg", haproxy(&servers)),
        ("check_apiserver.sh", script()),
    ] {
        node.write_file(&format!("{FOLDER}/{file}"), content.as_bytes())?;
    }
    let start = format!(
        "chmod +x {FOLDER}/check_apiserver.sh
        systemd-run --unit=guide-haproxy haproxy -db -f {FOLDER}/haproxy.cfg
        systemd-run --unit=guide-keepalived --property=RuntimeDirectory=guide keepalived --dont-fork --vrrp \
            --use-file={FOLDER}/keepalived.conf --pid=/run/guide/keepalived.pid --vrrp_pid=/run/guide/vrrp.pid"
    );
    node.sh(&start, 60).map(drop)
}

fn keepalived(first: bool) -> String {
    let (state, priority) = if first {
        ("MASTER", 101)
    } else {
        ("BACKUP", 100)
    };
    format!(
        "global_defs {{
    router_id guide
}}
vrrp_script check_apiserver {{
    script \"{FOLDER}/check_apiserver.sh\"
    interval 3
    weight -2
    fall 10
    rise 2
}}
vrrp_instance guide {{
    state {state}
    interface eth0
    virtual_router_id 151
    priority {priority}
    authentication {{
        auth_type PASS
        auth_pass 42
    }}
    virtual_ipaddress {{
        {ADDRESS}
    }}
    track_script {{
        check_apiserver
    }}
}}
"
    )
}

/// The guide's script uses curl, which the node image lacks.
fn script() -> String {
    format!(
        "#!/bin/sh
printf 'GET /healthz HTTP/1.0\\r\\n\\r\\n' |
    timeout 2 socat -t 0 STDIO,ignoreeof OPENSSL:127.0.0.1:{PORT},verify=0 | grep -q '^HTTP/1.. 200'
"
    )
}

fn haproxy(servers: &str) -> String {
    format!(
        "defaults
    mode http
    option http-server-close
    option redispatch
    retries 1
    timeout http-request 10s
    timeout queue 20s
    timeout connect 5s
    timeout client 35s
    timeout server 35s
    timeout http-keep-alive 10s
    timeout check 10s
frontend apiserver
    bind *:{PORT}
    mode tcp
    default_backend apiserverbackend
backend apiserverbackend
    option httpchk
    http-check connect ssl
    http-check send meth GET uri /healthz
    http-check expect status 200
    mode tcp
    balance roundrobin
{servers}"
    )
}

#!/bin/sh
# bench.sh FUNCTION [ARGUMENT...]: the part of the tunnel benchmark that runs on a machine, beside probe.sh and wg.
set -eu
cd /run/probe

# Creates the baseline: a network namespace at SUBNET.2 behind a veth pair and a bridge, like a pod, and a WireGuard device with
# the kernel's default MTU of 1420. Prints the public key. The agent ignores interfaces whose names start with cni or veth.
create_baseline() { # SUBNET
    umask 077
    ./wg genkey >key
    ip link add cni-manual type wireguard
    ./wg set cni-manual listen-port 51821 private-key key
    ip link set cni-manual up
    ip netns add manual
    ip link add cni-manual-br up type bridge
    ip address add "$1.1/24" dev cni-manual-br
    ip link add name vethmanual mtu 1420 type veth peer name eth0 mtu 1420 netns manual
    ip link set vethmanual master cni-manual-br up
    ip -n manual address add "$1.2/24" dev eth0
    ip -n manual link set eth0 up
    ip -n manual route add default via "$1.1"
    ./wg pubkey <key
}

add_baseline_peer() { # PUBLIC_KEY NODE_ADDRESS SUBNET
    ./wg set cni-manual peer "$1" endpoint "$2:51821" allowed-ips "$3.0/24"
    ip route add "$3.0/24" dev cni-manual
}

# Names the pod's network namespace, so that entering it costs the same as entering the baseline's.
name_pod_namespace() {
    ip netns attach pod "$(pgrep -of '^socat -U TCP6-LISTEN:8080')"
}

serve_zeros() { # NAMESPACE
    nsenter "--net=/run/netns/$1" sh probe.sh background socat -b131072 -U TCP4-LISTEN:5201,fork,reuseaddr OPEN:/dev/zero
    nsenter "--net=/run/netns/$1" sh probe.sh wait_for_listener 5201
}

# Prints the number of bytes that DEVICE has received during the download.
download() { # NAMESPACE DEVICE ADDRESS BYTES
    read -r before <"/sys/class/net/$2/statistics/rx_bytes"
    nsenter "--net=/run/netns/$1" socat -b131072 -T60 -u "TCP4:$3:5201,connect-timeout=60,readbytes=$4" OPEN:/dev/null
    read -r after <"/sys/class/net/$2/statistics/rx_bytes"
    echo $((after - before))
}

# Prints the time for which the CPUs were not idle, in milliseconds. /proc/uptime has two decimal places.
busy_time() {
    cpus=$(nproc)
    read -r up idle </proc/uptime
    echo $(((${up%.*}${up#*.} * cpus - ${idle%.*}${idle#*.}) * 10))
}

# Wakes the agent with jobs for a unit that already runs, and prints the agent's CPU time in microseconds.
wake_agent() { # COUNT
    statistics=/sys/fs/cgroup$(systemctl show -P ControlGroup machined)/cpu.stat
    read -r _ before <"$statistics"
    for _ in $(seq "$1"); do
        systemctl start systemd-resolved
        sleep 0.25
    done
    read -r _ after <"$statistics"
    echo $((after - before))
}

"$@"

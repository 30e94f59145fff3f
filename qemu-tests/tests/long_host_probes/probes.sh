#!/bin/sh
# probes.sh NAME: does on the host what an add-on does, from the pod in pods.yaml. Each function named probe_* is one probe.
set -eux

target=iqn.2026-12.example:disk portal=10.0.2.101
lun=/dev/disk/by-path/ip-$portal:3260-iscsi-$target-lun-1

on_host() { timeout 300 nsenter --target 1 --mount --net --ipc "$@"; }
iscsiadm() { nsenter --target "$(busybox pidof iscsid | cut -d' ' -f1)" --mount --net iscsiadm "$@"; }
eventually() {
    tries=60
    until "$@"; do
        [ $((tries -= 1)) -gt 0 ]
        sleep 1
    done
}

# Makes a client in a network namespace whose address is neither a node's nor a pod's.
outside_client() {
    [ ! -e /run/netns/outside ] || return 0
    ip netns add outside
    ip link add outside0 type veth peer name eth0 netns outside
    ip address add 198.51.100.1/24 dev outside0
    ip link set outside0 up
    printf 'address add 198.51.100.2/24 dev eth0\nlink set eth0 up\nroute add default via 198.51.100.1\n' |
        nsenter --net=/run/netns/outside ip -batch -
}
answers() { nsenter --net=/run/netns/outside socat -T5 -u "TCP:$1,connect-timeout=3" - | grep "$2"; }

probe_longhorn_iscsi_and_encryption() {
    iscsiadm --version
    iscsiadm -m discovery -t sendtargets -p $portal
    iscsiadm -m node -T $target -o update -n node.session.err_timeo.abort_timeout -v 15
    iscsiadm -m node -T $target --login
    eventually test -e $lun
    iscsiadm -m session -P 3 | grep 'Attached scsi disk'
    iscsiadm -m node -T $target -R
    # The cheapest key derivation, because the processor may be emulated.
    printf example | on_host cryptsetup -q luksFormat --type luks2 --pbkdf-force-iterations 4 --pbkdf-memory 32 --luks2-keyslots-size 1M -d - $lun
    printf example | on_host cryptsetup luksOpen -d - $lun probe
    printf example | on_host cryptsetup resize -d - --size 4096 probe
    test -b /dev/mapper/probe
    on_host cryptsetup luksClose probe
    on_host dmsetup create probe --table "0 8 linear $(readlink -f $lun) 0"
    on_host dmsetup remove --retry probe
    iscsiadm -m node -T $target --logout
    iscsiadm -m node -T $target -o delete
}

probe_longhorn_nfs_and_trim() {
    on_host mkdir -p /run/probe-nfs
    on_host mount -t nfs -o vers=4.1,noresvport,softerr 10.96.0.49:/export /run/probe-nfs
    on_host touch /run/probe-nfs/written
    on_host umount -l /run/probe-nfs
    on_host fstrim /var
    grep -x CONFIG_NFS_V4_2=y "/boot/config-$(uname -r)"
}

probe_democratic_csi() {
    chroot /host /usr/bin/env -i PATH=/usr/sbin:/usr/bin iscsiadm -m node -T $target -p $portal -o new
    chroot /host /usr/bin/env -i PATH=/usr/sbin:/usr/bin iscsiadm -m node -T $target --login
    eventually test -e $lun
    iscsiadm -m node -T $target --logout
    iscsiadm -m node -T $target -o delete
}

probe_huge_pages_and_nvme_tcp() {
    fallocate --length 4M /huge/pages
    grep ' /dev/hugepages hugetlbfs ' /proc/1/mounts
    modprobe -a nvme_tcp nvmet_tcp vfio_pci uio_pci_generic
    eventually on_host test -d /sys/kernel/config/nvmet
    truncate -s 16M /scratch/volume
    cd /host/sys/kernel/config/nvmet
    mkdir subsystems/nqn.probe subsystems/nqn.probe/namespaces/1 ports/1
    echo 1 >subsystems/nqn.probe/attr_allow_any_host
    printf /scratch/volume >subsystems/nqn.probe/namespaces/1/device_path
    echo 1 >subsystems/nqn.probe/namespaces/1/enable
    echo tcp >ports/1/addr_trtype
    echo ipv4 >ports/1/addr_adrfam
    echo 10.0.2.15 >ports/1/addr_traddr
    echo 4421 >ports/1/addr_trsvcid
    ln -s "$PWD/subsystems/nqn.probe" ports/1/subsystems/
    printf transport=tcp,traddr=10.0.2.15,trsvcid=4421,nqn=nqn.probe >/dev/nvme-fabrics
    eventually dd if=/dev/nvme0n1 of=/dev/null count=1
    echo 1 >/sys/class/nvme/nvme0/delete_controller
    rm ports/1/subsystems/nqn.probe
    echo 0 >subsystems/nqn.probe/namespaces/1/enable
}

probe_rook() {
    modprobe -a rbd ceph
    grep ID_SERIAL=data "/run/udev/data/b$(stat -L -c %Hr:%Lr /dev/disk/by-id/virtio-data)"
}

probe_cilium() {
    cp /usr/bin/busybox /plugins/true
    on_host /opt/cni/bin/true
    bpftool map create /sys/fs/bpf/probe type hash key 4 value 4 entries 1 name probe
    on_host test -e /sys/fs/bpf/probe
    ip link add probe-vxlan type vxlan external dstport 8472
    ip link add probe-geneve type geneve external
    ip link add probe-wg type wireguard

    outside_client
    ip rule add fwmark 0x200/0xf00 table 2004
    ip route add local default dev lo table 2004
    nft 'table ip probe {
        chain raw { type filter hook prerouting priority raw; ip daddr 203.0.113.9 notrack; }
        chain mangle { type filter hook prerouting priority mangle; ip daddr 203.0.113.9 tcp dport 80 tproxy to 127.0.0.1:15001 meta mark set 0x200; }
    }'
    socat TCP4-LISTEN:15001,bind=127.0.0.1,ip-transparent,fork 'EXEC:echo envoy' >/dev/null 2>&1 &
    eventually answers 203.0.113.9:80 envoy
    kill $!
}

probe_load_balancer_with_ipvs() {
    outside_client
    eventually answers 203.0.113.1:80 host
    eventually answers 10.0.2.15:30081 host
    # The answer is the pod's AppArmor profile: this machine's config does not turn AppArmor on.
    eventually answers 203.0.113.2:80 unconfined
    # Ports that are not a service's stay closed.
    if answers 10.0.2.15:8081 host || answers 203.0.113.1:8081 host; then exit 1; fi
}

probe_istio_and_multus() {
    grep -x ADD /host/run/chained-plugin.log
    grep '"chained"' /host/etc/cni/net.d/10-bridge.conflist
    for plugin in bandwidth bridge dhcp firewall host-device host-local ipvlan loopback macvlan portmap ptp sbr static tuning vlan; do
        CNI_COMMAND=VERSION /plugins/$plugin </dev/null | grep '"1.0.0"'
    done
    # An installer that overwrites one plugin leaves the others intact.
    cp /usr/bin/busybox /plugins/vlan
    CNI_COMMAND=VERSION /plugins/macvlan </dev/null | grep '"1.0.0"'
}

probe_kubevirt() {
    # A machine that itself runs under KVM has no virtualization support unless nesting is on.
    if grep -qwE 'svm|vmx' /proc/cpuinfo; then dd if=/dev/kvm count=0; fi
    dd if=/dev/vhost-net count=0
    dd if=/dev/net/tun count=0
    # shellcheck disable=SC2046 # the major and the minor number
    mknod /scratch/disk b $(stat -L -c '%Hr %Lr' /dev/disk/by-id/virtio-data)
    dd if=/scratch/disk of=/dev/null count=1
}

probe_falco_and_tetragon() {
    grep -w bpf /sys/kernel/security/lsm
    test -d /sys/kernel/debug/tracing/events
    bpftrace -e 'tracepoint:sched:sched_switch { @switches = count(); } kprobe:schedule { @calls = count(); } interval:s:1 { exit(); }' >/tmp/counts
    grep '^@switches: [1-9]' /tmp/counts
    grep '^@calls: [1-9]' /tmp/counts
}

"probe_$1"

# shellcheck shell=sh
# Makes a node's root and becomes its first process, in namespaces of its own.
# Of the host it has /usr and nothing else. What is on its disk is in $NODE/disk and
# outlives its power; everything else is in memory, as on a machine of ours.
# Environment: NODE, DOUBLE, MACHINED, KUBERNETES.
set -eu
root=$NODE/root
mkdir -p "$root" "$NODE/disk/lib/etcd" "$NODE/disk/lib/machined" "$NODE/disk/lib/kubelet" \
    "$NODE/disk/log" "$NODE/log" "$NODE/credentials"
chmod 700 "$NODE/disk/lib/etcd" "$NODE/disk/lib/machined"
mount -t tmpfs -o mode=755 none "$root"
cd "$root"
mkdir -p usr etc/kubernetes/manifests run/machined run/dbus run/credentials tmp proc dev var opt/kubernetes
chmod 700 etc/kubernetes/manifests run/machined
chmod 1777 tmp
for link in bin sbin lib lib64; do ln -s "usr/$link" "$link"; done
# Older minors, where a story has any, are where an image has them.
if [ -n "$(find "$KUBERNETES/" -maxdepth 1 -type d -name 'v[13].*')" ]; then
    mkdir -p "$NODE/older/lib"
    for program in kubernetes etcd; do ln -sfn /opt/kubernetes "$NODE/older/lib/$program"; done
    mount -t overlay -o "ro,lowerdir=$NODE/older:/usr" none usr
else
    mount --bind -o ro /usr usr
fi
mount --bind "$NODE/disk" var
# Copies of etcd's data leave a part of their disk free, and the host's may be fuller than a machine's. They go with the power.
install -d -m 700 var/lib/machined/backups
mount -t tmpfs -o mode=700,size=4g none var/lib/machined/backups
# Logs are for whoever reads about a failure: they outlive a wiped disk.
mount --bind "$NODE/log" var/log
ln -sfn ../run var/run
# Unless the test names its mock, metadata requests would go to a closed port in the node's own network namespace.
[ -e "$NODE/credentials/machined.metadata_url" ] || echo http://127.0.0.1:9 >"$NODE/credentials/machined.metadata_url"
mount --bind -o ro "$NODE/credentials" run/credentials
mkdir -p "$NODE/dmi" run/dmi
mount --bind "$NODE/dmi" run/dmi
mount --bind -o ro "$KUBERNETES" opt/kubernetes
for program in "$DOUBLE" "$MACHINED"; do
    name=$(basename "$program")
    : >"opt/$name"
    mount --bind -o ro "$program" "opt/$name"
done
cp -p /etc/passwd /etc/group /etc/ld.so.cache etc/
mkdir -p etc/ssl/certs etc/systemd/network etc/haproxy etc/keepalived
echo 'hosts: files' >etc/nsswitch.conf
printf '127.0.0.1 localhost\n' >etc/hosts
: >etc/resolv.conf
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom dev/
ln -s /proc/self/fd dev/fd
mkfifo dev/console
mount -t proc none proc
# The double says there which version runs.
if [ -d var/slots ]; then
    : >run/os-release
    mount --bind run/os-release usr/lib/os-release
fi
# Each power on is a boot of its own.
cat proc/sys/kernel/random/uuid >run/boot_id
mount --bind run/boot_id proc/sys/kernel/random/boot_id
hostname localhost
# A node of this kind shares its clock and kernel with the host.
exec setpriv --bounding-set=-sys_time,-sys_module,-sys_boot chroot . "/opt/$(basename "$DOUBLE")" init

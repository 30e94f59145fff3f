#!/bin/bash
# earlier-disk.sh STORED DISK: a disk with the partitions of a machine from before there were releases, and the state and etcd's data that
# such a one has stored. Its own system is not there: the firmware goes on to a medium, as when that is chosen in its menu.
set -euo pipefail
stored=$1 disk=$2
work=$(mktemp -d "$disk.XXXXXX")
trap 'rm -rf "$work"' EXIT
usr=8484680C-9521-48C6-9C11-B0720656F69E verity=77FF5F63-E7B6-4633-ACF4-1565B864C0E6
truncate -s 12G "$work/raw"
sfdisk --quiet "$work/raw" <<END
label: gpt
start=1MiB, size=1024MiB, type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B, name=esp
size=2048MiB, type=$usr, name=usr-d025c1f39be04a77, attrs="GUID:60"
size=20MiB, type=$verity, name=usr-verity-d025c1f39be04a77, attrs="GUID:60"
size=2048MiB, type=$usr, name=_empty
size=20MiB, type=$verity, name=_empty
start=5161MiB, size=3072MiB, type=0FC63DAF-8483-4772-8E79-3D69D8477DE4, name=etcd
start=8233MiB, size=4000MiB, type=4D21B016-B534-45C2-A9FB-5C16E091FD2D, name=state
END
mkfs.vfat -F 32 -n ESP --offset 2048 "$work/raw" $((1024 * 1024)) >/dev/null 2>&1
fill() { # fill NAME ARCHIVE START MIB
    mkdir "$work/$1"
    tar --zstd -C "$work/$1" -xf "$stored/$2"
    mkfs.ext4 -q -F -L "$1" -b 4096 -E "nodiscard,offset=$(($3 << 20))" -d "$work/$1" "$work/raw" "$4M"
}
fill etcd etcd.tar.zst 5161 3072
fill state state-lib-machined.tar.zst 8233 4000
qemu-img convert -O qcow2 "$work/raw" "$disk"

#!/bin/bash
# disks.sh IMAGE FOLDER NAME: converts an image's disk for servers, hypervisors and clouds: NAME.raw.zst, .qcow2, .vhdx, .vmdk, .ova,
# .vhd.zst and NAME-gcp.tar.gz. Only x86-64 has the .ova.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/../lib.sh"
same_bytes
image=$(readlink -f "$1") out=$(readlink -f "$2") name=$3
work=$(mktemp -d "$out/.disks.XXXXXX")
trap 'rm -rf "$work"' EXIT

# It is written onto a larger disk, so it is no longer than it has to be.
log "writing $name.raw.zst"
zstd -q -9 -T1 "$image/disk.raw" -o "$out/$name.raw.zst"

# The others are the machine's disk themselves, with room for its state. Azure requires a whole number of MiB, and Google Cloud of GiB.
gib=32
cp --sparse=always "$image/disk.raw" "$work/disk"
truncate -s ${gib}G "$work/disk"
quietly sfdisk --relocate gpt-bak-std "$work/disk"
gcc -shared -fPIC -Wall -Wextra -Werror -o "$work/no_chance.so" "$here/no_chance.c"
convert() { # convert FILE FORMAT OPTION...
    local file=$1
    shift
    log "writing ${file##*/}"
    # A VMDK has its own name in it.
    (cd "${file%/*}" && LD_PRELOAD=$work/no_chance.so NO_CHANCE_SEED=$(head -c 16 "$image/roothash") \
        qemu-img convert -m 1 -f raw -O "$@" "$work/disk" "${file##*/}")
    qemu-img compare -q -f raw -F "$1" "$work/disk" "$file" || die "${file##*/} differs from the raw disk that it was converted from"
}
convert "$out/$name.qcow2" qcow2 -c
convert "$out/$name.vhdx" vhdx -o subformat=dynamic,block_size=1M
convert "$out/$name.vmdk" vmdk -o subformat=streamOptimized,adapter_type=lsilogic

# Azure takes only a fixed VHD, which is the raw disk and a footer. Without force_size, qemu-img rounds the size to a disk geometry.
convert "$work/$name.vhd" vpc -o subformat=fixed,force_size=on
[ "$(stat -c %s "$work/$name.vhd")" = $(((gib << 30) + 512)) ] || die "$name.vhd is not a fixed VHD of exactly $gib GiB"
zstd -q -9 -T1 --rm "$work/$name.vhd" -o "$out/$name.vhd.zst"

# Google Cloud requires this tar format and member name. Holes are detected by content, because file systems report them differently.
log "writing $name-gcp.tar.gz"
mv "$work/disk" "$work/disk.raw"
tar -C "$work" --format=oldgnu --sparse --hole-detection=raw --owner=0 --group=0 --numeric-owner --mode=644 --mtime=@0 -cf - disk.raw |
    gzip -n >"$out/$name-gcp.tar.gz"

# The appliance describes an x86-64 machine.
use_architecture_of "$image"
[ "${arch[name]}" = x86-64 ] || exit 0
ln "$out/$name.vmdk" "$work/"
cd "$work"
sed "s/@NAME@/$name/g; s/@BYTES@/$(stat -c %s "$name.vmdk")/; s/@GIB@/$gib/" "$here/machined.ovf" >"$name.ovf"
sha256sum "$name".{ovf,vmdk} | sed -E 's/^(\S+)  (.*)/SHA256(\2)= \1/' >"$name.mf"
# In this order: importers read it as a stream.
tar --format=ustar --owner=0 --group=0 --numeric-owner --mode=644 --mtime=@0 -cf "$out/$name.ova" "$name".{ovf,mf,vmdk}

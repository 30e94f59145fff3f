#!/bin/bash
# disks.sh IMAGE FOLDER NAME: an image's disk as servers and hypervisors take it: NAME.raw.zst, .qcow2, .vhdx, .vmdk and .ova.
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

# The others are the machine's disk themselves, with room for its state.
gib=32
cp --sparse=always "$image/disk.raw" "$work/disk"
truncate -s ${gib}G "$work/disk"
quietly sfdisk --relocate gpt-bak-std "$work/disk"
gcc -shared -fPIC -Wall -Wextra -Werror -o "$work/no_chance.so" "$here/no_chance.c"
convert() { # convert FORMAT OPTION...
    log "writing $name.$1"
    # A VMDK has its own name in it.
    (cd "$out" && LD_PRELOAD=$work/no_chance.so NO_CHANCE_SEED=$(head -c 16 "$image/roothash") \
        qemu-img convert -m 1 -f raw -O "$@" "$work/disk" "$name.$1")
    qemu-img compare -q -f raw -F "$1" "$work/disk" "$out/$name.$1" || die "$name.$1 differs from the raw disk that it was converted from"
}
convert qcow2 -c
convert vhdx -o subformat=dynamic,block_size=1M
convert vmdk -o subformat=streamOptimized,adapter_type=lsilogic

ln "$out/$name.vmdk" "$work/"
cd "$work"
sed "s/@NAME@/$name/g; s/@BYTES@/$(stat -c %s "$name.vmdk")/; s/@GIB@/$gib/" "$here/machined.ovf" >"$name.ovf"
sha256sum "$name".{ovf,vmdk} | sed -E 's/^(\S+)  (.*)/SHA256(\2)= \1/' >"$name.mf"
# In this order: importers read it as a stream.
tar --format=ustar --owner=0 --group=0 --numeric-owner --mode=644 --mtime=@0 -cf "$out/$name.ova" "$name".{ovf,mf,vmdk}

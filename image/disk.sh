#!/bin/bash
# disk.sh BASE ROOT OUT VERSION KEY: seals ROOT/usr and makes OUT/disk.raw, which a machine with UEFI boots by itself. OUT has
# vmlinuz and initrd already; it gets cmdline and roothash too, and in boot/ what media.sh makes a medium with.
#
#   1 esp         systemd-boot and a kernel image that has initrd and command line in it
#   2 usr         an erofs; its id and the next one's are the two halves of the root hash
#   3 usr-verity  its hash tree
#   4 5           the same again, empty: where the next version goes
#
# systemd-repart adds etcd's and the state partition when a machine first starts (tree/usr/lib/repart.d).
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
same_bytes
base=$1 root=$2 out=$3 version=$4 key=$5

# In MiB. A /usr has 200 now, a kernel image 50.
esp=1024 slot=2048 tree=20

none=00000000-0000-0000-0000-000000000000
mkfs.erofs -zlz4hc,3 -C65536 -T0 -U $none --all-root --quiet "$out/usr.erofs" "$root/usr" >/dev/null
veritysetup format --uuid $none --salt "$(echo "$key" | sha256sum | cut -c1-64)" \
    --root-hash-file "$out/roothash" "$out/usr.erofs" "$out/usr.verity" >/dev/null
hash=$(cat "$out/roothash")
[ "$(stat -c %s "$out/usr.erofs")" -le $((slot << 20)) ] || die "/usr has more than $slot MiB"
echo "usrhash=$hash systemd.machine_id=firmware ${arch[console]:+${arch[console]} }panic=10 quiet lsm=landlock,lockdown,yama,apparmor,bpf" >"$out/cmdline"

mkdir "$out/boot"
cp -l "$base"/boot/{ukify,"$kernel_stub"} "$out/boot/"
[ -z "${arch[microcode_packages]}" ] || cp -l "$base/boot/microcode" "$out/boot/"
cp "$root/usr/lib/os-release" "$out/boot/"
basename "$root"/usr/lib/modules/* >"$out/boot/uname"

mapfile -t sign < <(signing)
uki=$out/machined-$version.efi loader=$out/loader.efi
kernel_image "$out" "$uki" "$out/initrd" "${sign[@]}"
cp "$base/boot/loader.efi" "$loader"
[ ${#sign[@]} = 0 ] || quietly sbsign --key "$SECUREBOOT_KEY" --cert "$SECUREBOOT_CERTIFICATE" --output "$loader" "$loader"

# Partitions with as many bytes as they need: the rest of each stays a hole.
truncate -s "${esp}M" "$out/esp"
# Clusters and what is before them by multiples of 4096 bytes: an install describes them anew on a disk with such sectors
# (agent/node/src/provision/install/fat.rs).
mkfs.vfat --invariant -F 32 -s 8 -R 64 -n ESP "$out/esp" >/dev/null
export MTOOLS_SKIP_CHECK=1
mmd -i "$out/esp" ::EFI ::EFI/BOOT ::EFI/Linux ::loader
printf 'timeout 0\n' | mcopy -i "$out/esp" - ::loader/loader.conf
mcopy -i "$out/esp" "$loader" "::EFI/BOOT/$boot_loader_file"
mcopy -i "$out/esp" "$uki" ::EFI/Linux/

uuid() { sed -E 's/(.{8})(.{4})(.{4})(.{4})(.{12})/\1-\2-\3-\4-\5/' <<<"$1"; }
own_id() { echo "uuid=$(uuid "$(echo "$1 $key" | sha256sum | cut -c1-32)")"; }
at=1
place() { # place MIB TYPE NAME [MORE]: a line for sfdisk
    echo "start=${at}MiB, size=$1MiB, type=$2, name=\"$3\"${4:+, $4}"
    at=$((at + $1))
}
usr=${arch[usr_type]} verity=${arch[usr_verity_type]}
truncate -s $((1 + esp + 2 * (slot + tree) + 1))M "$out/disk.raw"
{
    echo "label: gpt"
    echo "label-id: $(uuid "${hash:16:32}")"
    place $esp C12A7328-F81F-11D2-BA4B-00A0C93EC93B esp "$(own_id esp)"
    place $slot "$usr" "usr-$version" "uuid=$(uuid "${hash:0:32}"), attrs=\"GUID:60\""
    place $tree "$verity" "usr-verity-$version" "uuid=$(uuid "${hash:32:32}"), attrs=\"GUID:60\""
    place $slot "$usr" _empty "$(own_id usr)"
    place $tree "$verity" _empty "$(own_id verity)"
} >"$out/table"
sfdisk --quiet "$out/disk.raw" <"$out/table"
[ -z "${arch[legacy_bios]}" ] || "$here/bios/write.sh" "$out/disk.raw"
# A disk that is installed has ids of its own where nothing is looked for by them: no two machines' first partitions are the same.
sed -E '/^label-id/d; /name="(esp|_empty)"/s/, uuid=.*//' "$out/table" >"$out/boot/table"
write() { dd if="$out/$1" of="$out/disk.raw" bs=1M seek="$2" conv=notrunc,sparse status=none; }
write esp 1
write usr.erofs $((1 + esp))
write usr.verity $((1 + esp + slot))
rm "$out"/{esp,usr.erofs,usr.verity,table,loader.efi} "$uki"

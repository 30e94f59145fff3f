#!/bin/bash
# media.sh IMAGE: makes of an image (build.sh) what machines start from to get onto their disks, in IMAGE/media:
#   medium.iso  for a stick or a drive, real or a management controller's
#   medium.efi  for PXE and HTTP boot
# Both are one kernel image that has all in it: a machine needs nothing else once it has started, and no driver to find it.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
same_bytes
image=$(readlink -f "$1")
[ ! -d "$image/media" ] || { echo "$image/media"; exit; }
use_architecture_of "$image"
need_packages binutils python3-pefile dosfstools mtools xorriso cpio fdisk

rm -rf "$image"/.media.*
work=$(mktemp -d "$image/.media.XXXXXX")
trap 'rm -rf "$work"' EXIT
tree=$work/tree out=$work/media
mkdir -p "$tree/medium" "$out"
log "building the installer images for $(basename "$image")"

part "$image" 'esp"' "$tree/medium/esp"
truncate -s +1M "$tree/medium/esp" # a file's last zeros belong to it
part "$image" usr- "$tree/medium/usr"
part "$image" usr-verity- "$tree/medium/usr-verity"
# The tree knows how many blocks it is for.
truncate -s $(($(od -An -t u4 -j 72 -N 4 "$tree/medium/usr-verity") * 4096)) "$tree/medium/usr"
cp "$image/boot/table" "$image/cmdline" "$tree/medium/"

# place MARKER: where an operator's words go (agent/config/src/installer_data.rs has size and markers).
place() { { printf '%s\n' "$1"; head -c 8M /dev/zero; } | head -c 8M; }
place 'machined medium 1 boot' >"$tree/medium/operator"
find "$tree" -exec touch -h -d @0 {} +
(cd "$tree" && find medium | LC_ALL=C sort | cpio --quiet --reproducible -R 0:0 -H newc -o) >"$work/all"
mapfile -t sign < <(signing)
kernel_image "$image" "$out/medium.efi" "$image/initrd" --initrd "$work/all" "${sign[@]}"

# The place beside the kernel image may be written to without touching what was signed.
place 'machined medium 1 disk' >"$work/machined.cred"
size=$(stat -c %s "$out/medium.efi")
truncate -s $(((size >> 20) + 16))M "$work/esp"
export MTOOLS_SKIP_CHECK=1
mkfs.vfat --invariant -F 32 -s 4 -n MACHINED "$work/esp" >/dev/null
mmd -i "$work/esp" ::EFI ::EFI/BOOT ::loader ::loader/credentials
mcopy -i "$work/esp" "$work/machined.cred" ::loader/credentials/
mcopy -i "$work/esp" "$out/medium.efi" "::EFI/BOOT/$boot_loader_file"
mkdir "$work/iso"
printf 'Boot a UEFI machine from this installer image, then run machinectl install.\n' >"$work/iso/README.TXT"
bios_entry=()
if [ -n "${arch[legacy_bios]}" ]; then
    # A legacy BIOS runs BIOS.BIN from a CD, and the first sector from a USB stick. Both print that UEFI is required.
    truncate -s 2048 "$work/iso/BIOS.BIN"
    "$here/bios/write.sh" "$work/iso/BIOS.BIN"
    bios_entry=(-b BIOS.BIN -no-emul-boot -boot-load-size 4 -eltorito-alt-boot)
fi
touch -d @0 "$work/iso"{,/*}
# A CD's boot entry cannot state a size of 32 MiB or more, so UEFI firmware reads the EFI system partition up to the end of the ISO
# volume. -partition_offset makes the volume include that partition.
quietly xorriso -as mkisofs -V MACHINED -o "$out/medium.iso" -append_partition 2 C12A7328-F81F-11D2-BA4B-00A0C93EC93B "$work/esp" \
    -appended_part_as_gpt -partition_offset 16 "${bios_entry[@]}" \
    -e --interval:appended_partition_2:all:: -no-emul-boot "$work/iso"
[ "$(isosize "$out/medium.iso")" -gt "$(stat -c %s "$work/esp")" ] ||
    die "medium.iso would not boot from a CD: its ISO volume does not include the EFI system partition"
[ -z "${arch[legacy_bios]}" ] || "$here/bios/write.sh" "$out/medium.iso"
mv -T "$out" "$image/media"
echo "$image/media"

#!/bin/bash
# release.sh FILE: puts an image (build.sh, with its variables) into one signed file, by which installed machines go over to it.
# release-bounds.conf sets the oldest version that can upgrade to it, and the version floor.
#
# A tar archive: manifest.json and its signatures, the keys in use and a root's signatures of them (release-keys.sh), then what the
# manifest says: /usr, its hash tree, and the kernel image. agent/plan/src/upgrade/release/manifest.rs reads it.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
out=$1 version=${MACHINED_VERSION:-0.0.0}
[ "$version" != 0.0.0 ] || die "a release needs a version higher than the previous release's, such as MACHINED_VERSION=1.2.3"
floor=$(release_bound RELEASE_FLOOR "$version")
from=$(release_bound RELEASE_FROM "$version")
need_packages fdisk mtools jq openssl
image=$("$here/build.sh")
keys=$("$here/release-keys.sh")

mkdir -p "$(dirname "$out")"
work=$(mktemp -d "$(dirname "$out")/.release.XXXXXX")
trap 'rm -rf "$work"' EXIT
log "writing release $version to $out"
part "$image" usr- "$work/usr"
part "$image" usr-verity- "$work/usr-verity"
# The tree knows how many blocks it is for, and the last zeros belong to them.
truncate -s $(($(od -An -t u4 -j 72 -N 4 "$work/usr-verity") * 4096)) "$work/usr"
part "$image" 'esp"' "$work/esp"
truncate -s +1M "$work/esp" # a file's last zeros belong to it
MTOOLS_SKIP_CHECK=1 mcopy -i "$work/esp" "::EFI/Linux/machined-$version.efi" "$work/kernel.efi"
rm "$work/esp"

# described NAME TO: a part, as the manifest has it.
described() {
    jq -n --arg name "$1" --argjson bytes "$(stat -c %s "$work/$1")" --arg sha256 "$(sha256sum <"$work/$1" | cut -d' ' -f1)" \
        --argjson to "$2" '{$name, $bytes, $sha256, $to}'
}
# partition NAME: the first one of the disk whose name begins so.
partition() {
    sfdisk --json "$image/disk.raw" | jq --arg name "$1" \
        'first(.partitiontable.partitions[] | select(.name | startswith($name))) | {partition: {type: .type | ascii_downcase, name, id: .uuid | ascii_downcase}}'
}
older() { sed -n "s/^older-$1 //p" "$image/manifest" | jq -Rn '[inputs]'; }
file=EFI/machined/$version.efi
{
    described usr "$(partition usr-)"
    described usr-verity "$(partition usr-verity-)"
    described kernel.efi "$(jq -n --arg file "$file" '{$file}')"
} | jq -s --arg version "$version" --arg floor "$floor" --arg from "$from" --arg image "$file" \
    --arg architecture "${arch[name]}" --arg extensionLevel "$(cat "$image/kit/level")" \
    --arg kubernetes "$(sed -n 's/^kubernetes //p' "$image/manifest")" --arg etcd "$(sed -n 's/^etcd //p' "$image/manifest")" \
    --argjson olderKubernetes "$(older kubernetes)" --argjson olderEtcd "$(older etcd)" --arg arguments "console=tty0 $(cat "$image/cmdline")" \
    '{format: 1, product: "machined", $architecture, $version, $floor, $from, $kubernetes, $etcd, $olderKubernetes, $olderEtcd,
        diskLayers: ["luks2", "luks2-tang", "raid1"], $extensionLevel, parts: ., start: {$image, $arguments}}' \
    >"$work/manifest.json"
openssl pkeyutl -sign -rawin -inkey "$keys/release.key" -in "$work/manifest.json" -out "$work/manifest.sig"
cp "$keys/keys.pem" "$keys/keys.sig" "$work/"

tar -C "$work" --format=ustar --owner=0 --group=0 --mode=644 --mtime=@0 -cf "$work/all" \
    manifest.json manifest.sig keys.pem keys.sig usr usr-verity kernel.efi
mv "$work/all" "$out"

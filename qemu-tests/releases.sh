#!/bin/bash
# releases.sh FOLDER VERSION...: what stories of upgrades go over to. These versions are whole; the others are the first of them with
# something wrong, and signed all the same. "half" is made of the last.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")/../image
. "$here/lib.sh"
rm -rf "$1"
mkdir -p "$1"
folder=$(readlink -f "$1")
shift
keys=$("$here/release-keys.sh")
for version in "$@"; do
    MACHINED_VERSION=$version "$here/release.sh" "$folder/$version.release"
done
image=$(MACHINED_VERSION=$1 "$here/build.sh")
first=$folder/$1.release
work=$(mktemp -d "$folder/.wrong.XXXXXX")
trap 'rm -rf "$work"' EXIT

# signed NAME: the release in $work, whatever has become of its parts.
signed() {
    local part
    for part in usr usr-verity kernel.efi; do
        jq --arg part "$part" --argjson bytes "$(stat -c %s "$work/$part")" --arg sha256 "$(sha256sum <"$work/$part" | cut -d' ' -f1)" \
            '(.parts[] | select(.name == $part)) += {$bytes, $sha256}' "$work/manifest.json" >"$work/changed"
        mv "$work/changed" "$work/manifest.json"
    done
    openssl pkeyutl -sign -rawin -inkey "$keys/release.key" -in "$work/manifest.json" -out "$work/manifest.sig"
    tar -C "$work" --format=ustar -cf "$folder/$1.release" manifest.json manifest.sig keys.pem keys.sig usr usr-verity kernel.efi
}
whole() { tar -C "$work" -xf "$first"; }
# with ARGUMENTS: a kernel image that starts with these, too.
with() {
    local copy=$work/image
    mkdir -p "$copy"
    cp -al --no-target-directory "$image" "$copy"
    rm "$copy/cmdline"
    echo "$(cat "$image/cmdline") $1" >"$copy/cmdline"
    kernel_image "$copy" "$work/kernel.efi" "$copy/initrd"
    rm -r "$copy"
}

# What firmware refuses that knows the key of this build: signed by a stranger, also by one who has the same name.
if [ -n "${SECUREBOOT_KEY:-}" ]; then
    for name in stranger owner; do
        whole
        quietly openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj "/CN=$name" -keyout "$work/key" -out "$work/certificate"
        quietly sbattach --remove "$work/kernel.efi"
        quietly sbsign --key "$work/key" --cert "$work/certificate" --output "$work/kernel.efi" "$work/kernel.efi"
        signed "by-$name"
    done
    exit
fi

whole
with systemd.mask=machined.service
signed no-agent
with systemd.unit=emergency.target
signed emergency
with rdinit=/bin/busybox # which has nothing to do, and ends
signed panic
hang=$(printf '[Unit]\nDefaultDependencies=no\n[Service]\nExecStart=/usr/bin/kill -SEGV 1\n' | base64 -w 0)
with "systemd.set_credential_binary=systemd.extra-unit.hang.service:$hang systemd.wants=hang.service"
signed hang
with module_blacklist=dm_verity
signed no-usr

tar -C "$work" -xf "$folder/${!#}.release"
truncate -s "$(($(stat -c %s "$work/kernel.efi") / 2))" "$work/kernel.efi"
signed half

whole
# Behind its head, where the tree's first blocks are.
dd if=/dev/urandom of="$work/usr-verity" bs=4096 seek=1 count=4 conv=notrunc status=none
signed damaged

whole
jq '.kubernetes = "v1.37.99"' "$work/manifest.json" >"$work/changed"
mv "$work/changed" "$work/manifest.json"
signed other-patch

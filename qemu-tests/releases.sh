#!/bin/bash
# releases.sh FOLDER VERSION...: what stories of upgrades go over to. These versions are whole; the others are the first of them with
# something wrong, and signed all the same. "half" is made of the last. FAULTY names the faulty releases to make; by default all are made.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")/../image
. "$here/lib.sh"
mkdir -p "$1"
folder=$(readlink -f "$1")
shift
keys=$("$here/release-keys.sh")
export RELEASE_FLOOR=0.0.0 RELEASE_FROM=0.0.0 # the test versions are lower than any real one
# An image's folder is named by the hash of its inputs. If nothing has changed since the last complete run, the releases are reused.
inputs=$( (for version in "$@"; do MACHINED_VERSION=$version "$here/build.sh" || exit; done
    echo "${FAULTY:-}"
    cat "$0" "$here/release.sh" "$here/lib.sh" "$keys"/{release.key,keys.pem,keys.sig}) | short_hash)
[ ! -e "$folder/.made-from-$inputs" ] || exit 0
rm -rf "$folder"
mkdir "$folder"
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
    touch "$folder/.made-from-$inputs"
    exit
fi

wanted() { [[ " ${FAULTY:-$1} " == *" $1 "* ]]; }
# booting_with NAME ARGUMENTS: a release whose kernel has these arguments too.
booting_with() {
    wanted "$1" || return 0
    whole
    with "$2"
    signed "$1"
}
booting_with no-agent systemd.mask=machined.service
booting_with emergency systemd.unit=emergency.target
booting_with panic rdinit=/bin/busybox # which has nothing to do, and ends
hang=$(printf '[Unit]\nDefaultDependencies=no\n[Service]\nExecStart=/usr/bin/kill -SEGV 1\n' | base64 -w 0)
booting_with hang "systemd.set_credential_binary=systemd.extra-unit.hang.service:$hang systemd.wants=hang.service"
booting_with no-usr module_blacklist=dm_verity
crash=$(printf '[Service]\nExecStart=\nExecStart=/usr/bin/sh -c "sleep 3; exit 1"\n' | base64 -w 0)
booting_with kubelet-crashes "systemd.set_credential_binary=systemd.unit-dropin.kubelet.service:$crash"
no_tpm=$(printf '[Service]\nInaccessiblePaths=/usr/lib/%s/libtss2-esys.so.0\n' "${arch[triplet]}" | base64 -w 0)
booting_with no-tpm-library "systemd.set_credential_binary=systemd.unit-dropin.machined-unlock.service:$no_tpm"

if wanted half; then
    tar -C "$work" -xf "$folder/${!#}.release"
    truncate -s "$(($(stat -c %s "$work/kernel.efi") / 2))" "$work/kernel.efi"
    signed half
fi

if wanted damaged; then
    whole
    # Behind its head, where the tree's first blocks are.
    dd if=/dev/urandom of="$work/usr-verity" bs=4096 seek=1 count=4 conv=notrunc status=none
    signed damaged
fi

if wanted other-patch; then
    whole
    jq '.kubernetes = "v1.37.99"' "$work/manifest.json" >"$work/changed"
    mv "$work/changed" "$work/manifest.json"
    signed other-patch
fi
touch "$folder/.made-from-$inputs"

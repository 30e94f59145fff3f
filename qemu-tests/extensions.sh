#!/bin/bash
# extensions.sh FOLDER RECIPE...: builds extensions for the tests into FOLDER/current. FOLDER/next gets release 0.0.1, which has
# another extension level, and the same extensions signed for that level. FOLDER/alone has that release without extensions.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")/../image
# shellcheck source=../image/lib.sh
. "$here/lib.sh"
folder=$(readlink -m "$1")
shift
level=00000000000000b2
keys=$("$here/release-keys.sh")
image=$("$here/build.sh")
mkdir -p "$folder"/{current,next,alone}
work=$(mktemp -d "$folder/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT

if [ ! -e "$folder/next/.made-from-${image##*/}" ]; then
    rm -f "$folder"/next/.made-from-*
    RELEASE_FLOOR=0.0.0 RELEASE_FROM=0.0.0 EXTENSION_LEVEL=$level MACHINED_VERSION=0.0.1 "$here/release.sh" "$folder/next/0.0.1.release"
    ln -f "$folder/next/0.0.1.release" "$folder/alone/"
    touch "$folder/next/.made-from-${image##*/}"
fi
for recipe in "$@"; do
    file=$("$here/extension.sh" "$recipe" "$image/kit" "$folder/current")
    tar -C "$work" -xf "$file"
    sed -i "s/\"level\": \"[0-9a-f]*\"/\"level\": \"$level\"/" "$work/manifest.json"
    openssl pkeyutl -sign -rawin -inkey "$keys/release.key" -in "$work/manifest.json" -out "$work/manifest.sig"
    tar -C "$work" --format=ustar -cf "$folder/next/${file##*/}" manifest.json manifest.sig keys.pem keys.sig image
done

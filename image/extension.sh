#!/bin/bash
# extension.sh RECIPE KIT FOLDER: builds a system extension into FOLDER, as NAME.extension and NAME.cdx.json.
#
# RECIPE is a directory with a recipe.toml, or the name of a directory in extensions/. KIT is a release's kit file, or the kit
# directory of a built image. EXTENSION_KEY names an Ed25519 private key that signs the extension; without it, the release keys sign.
# SECUREBOOT_KEY and SECUREBOOT_CERTIFICATE sign out-of-tree kernel modules. docs/operations/build-extension.md has the details.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
same_bytes
[ $# = 3 ] || die "usage: extension.sh RECIPE KIT FOLDER"
recipe=$1
[ -e "$recipe" ] || [ ! -d "$here/extensions/$recipe" ] || recipe=$here/extensions/$recipe

# The kit decides the architecture. Kits from before arm64 support name none.
if [ -d "$2" ]; then architecture=(cat "$2/architecture"); else architecture=(tar -xOf "$2" ./architecture); fi
use_architecture "$("${architecture[@]}" 2>/dev/null || echo x86-64)"
need_compiler
export CC=${arch[triplet]}-gcc GOARCH=${arch[go]}
unset ARCH # Makefiles use this name with other values

need_packages binutils cryptsetup-bin debian-archive-keyring erofs-utils kmod openssl patch python3 xz-utils
command -v mkosi >/dev/null || install_recent mkosi
PATH=$("$here/../.ci/tool" go)/bin:$PATH:/usr/sbin

if [ -n "${EXTENSION_KEY:-}" ]; then
    signing=(--key "$EXTENSION_KEY")
else
    keys=$("$here/release-keys.sh")
    signing=(--key "$keys/release.key" --key-list "$keys")
fi
if [ -n "${SECUREBOOT_KEY:-}" ]; then
    signing+=(--module-key "$SECUREBOOT_KEY" --module-certificate "${SECUREBOOT_CERTIFICATE:?must be set if SECUREBOOT_KEY is set}")
fi

sources=$(image_sources | sed 's/^Components:.*/& contrib non-free/')
PYTHONPATH=$here:$here/dist/sbom exec python3 -B "$here/extension-builder" "$recipe" "$2" "$3" \
    --cache "$cache_root/extensions$arch_suffix" --apt-sources "$sources" "${signing[@]}"

#!/bin/bash
# release-keys.sh: prints the folder with the keys that releases are signed by. RELEASE_KEYS names another one, for releases that others
# are to trust; without it keys are made for this workstation's own builds, once.
#
#   root.key     signs keys.pem; to be kept offline, needed only when a release key changes
#   root.pem     its public half: every image has it, and believes what it vouches for
#   release.key  signs releases
#   keys.pem     the public halves of all release keys that are in use, and keys.sig, the root's signature of that file
#
# docs/operations/release-keys.md describes how to create the keys, and how to revoke one.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
keys=${RELEASE_KEYS:-$cache_root/release-keys}
if [ ! -e "$keys/keys.sig" ]; then
    [ -z "${RELEASE_KEYS:-}" ] || die "$keys/keys.sig is missing: see docs/operations/release-keys.md for how to create the release keys"
    need_packages openssl
    log "creating throwaway release keys in $keys; machines that were installed with other keys reject releases that are signed with these keys"
    mkdir -p "$cache_root"
    work=$(mktemp -d "$cache_root/.release-keys.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    umask 077
    for name in root release; do openssl genpkey -algorithm ed25519 -out "$work/$name.key"; done
    openssl pkey -in "$work/root.key" -pubout -out "$work/root.pem"
    openssl pkey -in "$work/release.key" -pubout -out "$work/keys.pem"
    openssl pkeyutl -sign -rawin -inkey "$work/root.key" -in "$work/keys.pem" -out "$work/keys.sig"
    mv -T "$work" "$keys" 2>/dev/null || true # somebody else was quicker
fi
echo "$keys"

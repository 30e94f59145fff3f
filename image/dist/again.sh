#!/bin/bash
# again.sh FOLDER: builds the commit of a release (dist.sh) once more as another machine would, and compares: in another folder, with
# empty caches, another umask and another time zone. Only the keys and this machine's own packages are the same.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/../lib.sh"
[ -e "$1/BUILDINFO" ] || die "$1 contains no release: build one with just dist"
first=$(readlink -f "$1")
commit=$(sed -n 's/^commit //p' "$first/BUILDINFO")
[[ $commit =~ ^[0-9a-f]{40}$ ]] || die "$1 was built from uncommitted changes ($commit): commit them and build again"
architecture=$(sed -n 's/^architecture \([^,]*\),.*/\1/p' "$first/BUILDINFO")
export ARCH=${architecture:-x86-64}
keys=$("$here/../release-keys.sh")
keys=$(readlink -f "$keys")
for file in root.pem keys.pem; do
    cmp -s "$keys/$file" "$first/$file" || die "$1 was signed with other keys than those in $keys: set RELEASE_KEYS as for just dist"
done

work=$cache_root/again
exec 8>"$work.lock"
flock -n 8 || die "another reproducibility check is using $work"
rm -rf "$work"
mkdir -p "$work/cargo" "$work/cache/machined"
# Setting RELEASE_KEYS to the throwaway keys would remove the warning about them from the second build's files.
if [ -n "${RELEASE_KEYS:-}" ]; then export RELEASE_KEYS=$keys; else ln -s "$keys" "$work/cache/machined/release-keys"; fi
# Where cargo is told to take crates from.
cp "${CARGO_HOME:-$HOME/.cargo}"/config* "$work/cargo/" 2>/dev/null || true
umask 077
git clone --quiet --no-checkout "$here/../.." "$work/clone"
git -C "$work/clone" checkout --quiet --detach "$commit"
XDG_CACHE_HOME=$work/cache CARGO_HOME=$work/cargo TZ=Pacific/Auckland "$work/clone/image/dist/dist.sh" "$work/dist" >/dev/null

diff "$first/SHA256SUMS" "$work/dist/SHA256SUMS" ||
    die "these files differ. Compare the two SBOMs to see whether Debian changed between the builds; the second build is in $work"
cmp "$first/SHA256SUMS.sig" "$work/dist/SHA256SUMS.sig"
rm -rf "$work"
log "all $(wc -l <"$first/SHA256SUMS") files are identical in both builds"

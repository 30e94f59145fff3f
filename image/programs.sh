#!/bin/bash
# programs.sh COMMAND...: runs a command that finds the programs of the image beside it: in front of its PATH, and in the folder
# that KUBERNETES_BINARIES and ETCD_BINARIES name. KUBERNETES_MINOR takes those of another minor; older minors (older.sh) are in folders
# such as v1.36 there.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
# These programs run on the build host, whichever architecture the image has.
kubernetes=$(ARCH=${host_arch[name]} "$here/kubernetes.sh")
older=$(ARCH=${host_arch[name]} "$here/older.sh")
mapfile -t others < <(ARCH=${host_arch[name]} "$here/components.sh" etcd containerd coredns)
[ ${#others[@]} = 3 ] || die "cannot collect the binaries: components.sh did not build all components"
store=$cache_root/programs
folder=$store/$(echo "$kubernetes ${others[*]}$older" | short_hash)
if [ ! -d "$folder" ]; then
    mkdir -p "$store"
    work=$(mktemp -d "$store/.programs.XXXXXX")
    for from in "$kubernetes" "${others[@]}"; do cp -alf "$from/." "$work/"; done # links: they take no room
    while read -r _ version from; do [ -z "$from" ] || cp -al "$from" "$work/${version%.*}"; done <<<"$older"
    rm -f "$work/VERSION"
    chmod 755 "$work"
    mv -T "$work" "$folder" 2>/dev/null || rm -rf "$work"
    keep_newest 4 "$store"
fi
touch "$folder"
KUBERNETES_VERSION=$("$folder/kubelet" --version | cut -d' ' -f2)
export KUBERNETES_VERSION KUBERNETES_BINARIES=$folder ETCD_BINARIES=$folder PATH=$folder:$PATH
exec "$@"

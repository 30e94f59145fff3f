#!/bin/bash
# Prints the directory with Kubernetes' programs, making it first where it is missing. Two inputs, one layout:
#   default                          built from upstream's Go module (components.sh); KUBERNETES_MINOR=1.36 takes another
#   KUBERNETES_SERVER_TARBALL=file   an official kubernetes-server-linux-ARCHITECTURE.tar.gz,
#   KUBERNETES_SERVER_SHA512=hex     accepted only if it has this digest
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
[ -n "${KUBERNETES_SERVER_TARBALL:-}" ] || exec "$here/components.sh" kubernetes

binaries=(kubelet kube-apiserver kube-controller-manager kube-scheduler kube-proxy kubectl kubeadm)
store=$cache_root/kubernetes$arch_suffix
sha=${KUBERNETES_SERVER_SHA512:?must be set if KUBERNETES_SERVER_TARBALL is set}
[[ $sha =~ ^[0-9a-f]{128}$ ]] || die "KUBERNETES_SERVER_SHA512 must be 128 lower-case hex digits"
result=$store/release-${sha:0:16}
if [ ! -d "$result" ]; then
    mkdir -p "$store"
    # The digest is taken from the copy that is unpacked, not from a file that may change in between.
    work=$(mktemp -d "$store/.release.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    cp -- "$KUBERNETES_SERVER_TARBALL" "$work/server.tar.gz"
    echo "$sha  $work/server.tar.gz" | sha512sum --check --status || die "the SHA-512 digest of $KUBERNETES_SERVER_TARBALL does not match KUBERNETES_SERVER_SHA512"
    mkdir "$work/out"
    tar -C "$work/out" --strip-components=3 --no-same-owner -xzf "$work/server.tar.gz" "${binaries[@]/#/kubernetes/server/bin/}" ||
        die "cannot extract ${binaries[*]} from $KUBERNETES_SERVER_TARBALL: check that the file is a kubernetes-server-linux-${arch[go]}.tar.gz"
    check_binaries "$work/out" "the build"
    run_program "$work/out/kubeadm" version -o short >"$work/out/VERSION"
    chmod 755 "$work/out"
    mv -T "$work/out" "$result" # in one step, so that nobody sees half a result
    keep_newest 3 "$store"
fi
touch "$result"
echo "$result"

#!/bin/bash
# addons.sh [IMAGE FOLDER REGISTRY]: builds local-path-provisioner, Flannel and Spegel from their Go modules, once. With arguments, it
# pushes their container images to the URL REGISTRY under upstream's names, and writes upstream's manifests to FOLDER.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/../lib.sh"
. "$here/containers.sh"

local_path=github.com/rancher/local-path-provisioner@v0.0.37
flannel=github.com/flannel-io/flannel@v0.28.11
spegel=github.com/spegel-org/spegel@v0.8.1
# The last release of Flannel's CNI plugin as part of the reference plugins. It speaks CNI 0.4.0.
flannel_plugin=github.com/containernetworking/plugins/plugins/meta/flannel@v0.9.1

mkdir -p "$cache_root/addons"
built=$cache_root/addons/$(echo "$local_path $flannel $spegel $flannel_plugin" | short_hash)
work=$(mktemp -d "$cache_root/addons/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT

source_of() { (cd "$work" && go mod download -json "$1" | jq -r .Dir); }

build() {
    local flags=(-trimpath -gcflags=all=-dwarf=false '-ldflags=-s -w')
    export GOBIN=$work/out CGO_ENABLED=0 GOGC=800 GOMEMLIMIT=2GiB
    PATH=$("$here/../../.ci/tool" go)/bin:$PATH
    log "building three add-ons from source (the result is cached): about 10 min on one CPU"
    quietly go install "${flags[@]}" $flannel_plugin
    mv "$GOBIN/flannel" "$GOBIN/flannel-plugin"
    quietly go install "${flags[@]}" $local_path
    quietly go install "${flags[@]}" $spegel
    # Flannel is built without its Tencent Cloud backend, whose SDK is not on every module proxy.
    cp -r --no-preserve=mode "$(source_of $flannel)" "$work/flannel"
    sed -i '\|/pkg/backend/tencentvpc"|d' "$work/flannel/main.go"
    CGO_ENABLED=1 quietly go -C "$work/flannel" install "${flags[@]}" . ./cmd/install_conf
    cat "$(source_of $local_path)/deploy/local-path-storage.yaml" >"$GOBIN/local-path.yaml"
    sed 's/"cniVersion": "1.0.0"/"cniVersion": "0.4.0"/' "$(source_of $flannel)/Documentation/kube-flannel.yml" >"$GOBIN/flannel.yaml"
    mv -T "$GOBIN" "$built"
    keep_newest 1 "$cache_root/addons"
}

[ -d "$built" ] || build
[ $# -gt 0 ] || exit 0
from=$(readlink -f "$1/base/root") registry=$3 root=$work/root
cp "$built"/*.yaml "$2/"

# publish NAME:TAG [ENTRYPOINT]: pushes the files in $root as an image.
publish() {
    skeleton "$root"
    layer "$root" "$work/layer.tar"
    configuration "{\"Entrypoint\":[${2:+\"$2\"}],\"Env\":[\"PATH=/usr/sbin:/usr/bin\"]}" "$work/layer.tar" >"$work/config.json"
    push "$1" "$work/config.json" "$work/layer.tar"
}

add_busybox() {
    install -D "$(command -v busybox)" "$root/usr/bin/busybox"
    for name in sh cat cp mkdir nslookup rm sleep sync; do ln -s busybox "$root/usr/bin/$name"; done
}

add_busybox
publish library/busybox:latest

install -D "$built/local-path-provisioner" -t "$root/usr/bin"
publish "rancher/local-path-provisioner:${local_path#*@}"

add_busybox
install "$built/flannel-plugin" "$root/flannel"
publish "$(grep -o 'flannel-io/flannel-cni-plugin:.*' "$built/flannel.yaml")"

install -D "$built/flannel" "$root/opt/bin/flanneld"
install "$built/install_conf" "$root/opt/bin/install-conf"
libraries_of "$root" "$built/flannel"
add_tables "$root"
add "$root" usr/sbin/nft
publish "flannel-io/flannel:${flannel#*@}"

install -D "$built/spegel" "$root/spegel"
mkdir "$root/etc"
echo 'PRETTY_NAME="Distroless"' >"$root/etc/os-release" # Spegel starts only in an image without a distribution
publish "spegel-org/spegel:${spegel#*@}" /spegel

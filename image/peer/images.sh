#!/bin/bash
# images.sh IMAGE KUBERNETES FOLDER [REGISTRY]: the container images that kubeadm asks for, as docker archives in FOLDER. They hold the
# very programs of the node image IMAGE. With REGISTRY, a URL, they share one layer with all programs and busybox, and are pushed
# below k8s/ there, together with `tools:1`; it prints a line for each: name, tag and digest.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/../lib.sh"
. "$here/containers.sh"
image=$(readlink -f "$1") kubernetes=$(readlink -f "$2") out=$(readlink -f "$3") registry=${4:-}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

usr_of "$image" "$work/usr.erofs"
fsck.erofs --extract="$work/usr" "$work/usr.erofs" >/dev/null
rm "$work/usr.erofs"
from=$work
version=$("$kubernetes/kubeadm" version -o short)
# An image has each older minor version in a folder of its own.
programs=usr/lib/kubernetes/${version%.*}
[ -d "$work/$programs" ] || programs=usr/lib/kubernetes/bin
components=(kube-apiserver kube-controller-manager kube-scheduler kube-proxy)

# asked NAME: what kubeadm of that version asks for.
asked() { "$kubernetes/kubeadm" config images list --kubernetes-version "$version" 2>/dev/null | grep "/$1:"; }

add_pause() { # add_pause ROOT
    tar -xOf "$work/usr/share/machined/embedded.tar" ./layer.tar | tar -C "$1" -x ./pause
}

# pack ROOT: the one plain layer of what is archived next.
pack() {
    mkdir -p "$work/archive"
    skeleton "$1"
    layer "$1" "$work/archive/layer.tar"
}

# archive NAME ENTRY: a docker archive of that layer, named as kubeadm asks for it.
archive() {
    local dir=$work/archive file=${1##*/}
    configuration "{\"Entrypoint\":[\"$2\"],\"Env\":[\"PATH=/usr/local/bin:/usr/sbin:/usr/bin\"],\"WorkingDir\":\"/\"}" \
        "$dir/layer.tar" >"$dir/config.json"
    printf '[{"Config":"config.json","RepoTags":["%s"],"Layers":["layer.tar"]}]' "$1" >"$dir/manifest.json"
    if [ -n "$registry" ]; then
        push "k8s/${1#*/}" "$dir/config.json" "$dir/layer.tar"
    else
        tar -C "$dir" -cf "$out/${file%%:*}.tar" manifest.json config.json layer.tar
    fi
}

root=$work/root
if [ -n "$registry" ]; then
    add "$root" "$programs/kubelet" usr/local/bin/kubernetes
    for name in "${components[@]}"; do ln -s kubernetes "$root/usr/local/bin/$name"; done
    # The one program that is none of the node image's.
    install -m 755 "$kubernetes/kubectl" "$root/usr/local/bin/kubectl"
    add "$root" usr/bin/etcd usr/local/bin/etcd
    add "$root" usr/lib/kubernetes/bin/coredns coredns
    add_tables "$root"
    add "$root" usr/sbin/nft
    # Without this file, nft lists protocols by number, and a restarted kube-proxy deletes its own rules.
    mkdir -p "$root/etc"
    tar -xOf "$work/usr/share/machined/embedded.tar" ./layer.tar | tar -C "$root" -x ./etc/protocols
    add_pause "$root"
    install -m 755 "$(command -v busybox)" "$root/usr/bin/busybox"
    pack "$root"
    for name in "${components[@]}"; do archive "$(asked "$name")" "/usr/local/bin/$name"; done
    archive "$(asked etcd)" /usr/local/bin/etcd
    archive "$(asked coredns)" /coredns
    archive "$(asked pause)" /pause
    archive tools/tools:1 /usr/bin/busybox
    exit
fi
for name in "${components[@]}"; do
    add "$root" "$programs/$name" "usr/local/bin/$name"
    if [ "$name" = kube-proxy ]; then add_tables "$root"; fi
    pack "$root"
    archive "$(asked "$name")" "/usr/local/bin/$name"
done
add "$root" usr/bin/etcd usr/local/bin/etcd
pack "$root"
archive "$(asked etcd)" /usr/local/bin/etcd
add "$root" usr/lib/kubernetes/bin/coredns coredns
pack "$root"
archive "$(asked coredns)" /coredns
mkdir "$root"
add_pause "$root"
pack "$root"
archive "$(asked pause)" /pause

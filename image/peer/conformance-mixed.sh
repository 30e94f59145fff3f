#!/bin/bash
# conformance-mixed.sh SUITE REGISTRY: like conformance.sh, but each tag names a manifest list with an x86-64 and an arm64 image.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
suite=$1 registry=$2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
image_type=application/vnd.docker.distribution.manifest.v2+json
list_type=application/vnd.docker.distribution.manifest.list.v2+json

# Each run overwrites the tags. The images stay available by digest.
for architecture in amd64 arm64; do
    ARCH=$architecture "$here/conformance.sh" "$suite" "$registry" >"$work/$architecture"
done

# list_entry NAME DIGEST ARCHITECTURE: prints an image's entry in a manifest list.
list_entry() {
    local size
    size=$(curl -sSf -H "Accept: $image_type" "$registry/v2/$1/manifests/$2" | wc -c) || return
    printf '{"mediaType":"%s","size":%s,"digest":"%s","platform":{"architecture":"%s","os":"linux"}}' "$image_type" "$size" "$2" "$3"
}

# Both runs print the same names and tags in the same order.
paste -d' ' "$work/amd64" "$work/arm64" | while read -r name tag amd64_digest _ _ arm64_digest; do
    entries=$(list_entry "$name" "$amd64_digest" amd64)
    entries+=,$(list_entry "$name" "$arm64_digest" arm64)
    printf '{"schemaVersion":2,"mediaType":"%s","manifests":[%s]}' "$list_type" "$entries" >"$work/list.json"
    curl -sSf -H "Content-Type: $list_type" -T "$work/list.json" "$registry/v2/$name/manifests/$tag"
    echo "$name $tag sha256:$(sha256sum <"$work/list.json" | cut -d' ' -f1)"
done

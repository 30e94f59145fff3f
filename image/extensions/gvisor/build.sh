#!/bin/bash
# build.sh ROOT: builds runsc, its helper programs and its containerd shim into ROOT/usr/bin.
set -euo pipefail
export CGO_ENABLED=0 GOTOOLCHAIN=auto GOWORK=off GOGC=400
module=gvisor.dev/gvisor
bin=$1/usr/bin

go mod download "$module"
read -r source version < <(go list -m -f '{{.Dir}} {{.Version}}' "$module")

# compile_filter_at_startup PLATFORM PACKAGE: replaces a platform's precompiled seccomp filters with a call to the gVisor package
# that generates them.
compile_filter_at_startup() {
    local folder=$module/pkg/sentry/platform/$1
    rm "vendor/$folder/$2_precompiled.go"
    sed "s|@PLATFORM@|$1|; s|@RULES@|$folder/$2|" "$recipe/filters.go.in" >"vendor/$folder/$2_precompiled.go"
}

# The module's precompiled filters are for x86-64. With those filters, every sandbox on another architecture panics.
if [ "$(go env GOARCH)" != amd64 ]; then
    recipe=$PWD work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    cp go.mod go.sum "$work/"
    cd "$work"
    go mod vendor
    compile_filter_at_startup systrap stubfilter
    compile_filter_at_startup ptrace stubfilter
    compile_filter_at_startup kvm mmapfilter
fi

build() {
    go build -trimpath -buildvcs=false -gcflags=all=-dwarf=false \
        -ldflags "-s -w -X $module/runsc/version.version=$version" -o "$bin/$2" "$module/$1"
}
build runsc runsc
build runsc/cmd/sentry gvisor-bin/gvisor_sentry
build shim containerd-shim-runsc-v1

# These helpers are C programs that use no C library.
compile() { "$CC" -O2 -s -static -nostdlib -ffreestanding -fno-stack-protector -o "$bin/gvisor-bin/$2" "$source/runsc/$1/$1.c"; }
compile prewarmer gvisor-sentry-prewarmer
compile fdparking runsc-fd-parking
compile procumounter gvisor-proc-umounter

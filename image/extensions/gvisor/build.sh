#!/bin/bash
# build.sh ROOT: builds runsc, its helper programs and its containerd shim into ROOT/usr/bin.
set -euo pipefail
export CGO_ENABLED=0 GOTOOLCHAIN=auto GOWORK=off GOGC=400
module=gvisor.dev/gvisor
bin=$1/usr/bin

go mod download "$module"
read -r source version < <(go list -m -f '{{.Dir}} {{.Version}}' "$module")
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

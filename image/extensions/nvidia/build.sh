#!/bin/bash
# build.sh ROOT: builds the NVIDIA Container Toolkit's runtime and CDI programs into ROOT/usr/bin.
set -euo pipefail
export CGO_ENABLED=1 CGO_CFLAGS="-O2 -g -Wno-deprecated-declarations" GOTOOLCHAIN=auto GOWORK=off

# The driver's library is loaded at run time, so its symbols must be bound lazily.
go build -trimpath -buildvcs=false -ldflags "-s -w -extldflags=-Wl,-z,lazy" -o "$1/usr/bin/" tool

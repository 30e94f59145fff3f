#!/bin/bash
# run.sh FOLDER: builds the nvidia extension's Go programs into FOLDER, and tests them with upstream's device plugin chart.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/../../image/lib.sh"
[ $# = 1 ] || die "usage: run.sh FOLDER"
plugin=github.com/NVIDIA/k8s-device-plugin@v0.20.2
toolkit=$(readlink -m "$1")

need_packages gcc jq libc6-dev python3-yaml
PATH=$("$here/../../.ci/tool" go helm)/bin:$PATH
log "building NVIDIA's container toolkit: a few minutes the first time"
(cd "$here/../../image/extensions/nvidia" && ./build.sh "$toolkit")
source=$(GOTOOLCHAIN=auto go -C "$toolkit" mod download -json "$plugin" | jq -r .Dir) || die "cannot download $plugin"

# python3-yaml is installed for Debian's Python, which may not be the first in PATH.
NVIDIA_TOOLKIT=$toolkit NVIDIA_CHART=$source/deployments/helm/nvidia-device-plugin \
    exec /usr/bin/python3 -B -m unittest discover --verbose --start-directory "$here"

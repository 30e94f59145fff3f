#!/bin/bash
# toolbox.sh FILE: writes a read-only disk with a /usr of Debian's tools, for pods that probe the host.
set -euo pipefail
. "$(dirname "$(readlink -f "$0")")/../lib.sh"
need_packages erofs-utils
tools=$(debian_unpacked bpftool bpftrace busybox-static coreutils dash grep iproute2 kmod nftables socat util-linux)
mkdir -p "$tools/usr/lib/modules" # a mount point
mkfs.erofs --quiet "$1" "$tools/usr" >/dev/null

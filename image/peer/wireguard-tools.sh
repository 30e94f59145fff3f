#!/bin/bash
# Prints a directory with Debian's wg, which configures the baseline of the tunnel benchmark.
set -euo pipefail
. "$(dirname "$(readlink -f "$0")")/../lib.sh"
debian_unpacked wireguard-tools

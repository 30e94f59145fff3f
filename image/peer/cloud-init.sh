#!/bin/bash
# Prints a directory with Debian 13's cloud-init and Python, unpacked but not installed. `just e2e clouds` checks its mocks with them.
set -euo pipefail
# shellcheck source=image/lib.sh
. "$(dirname "$(readlink -f "$0")")/../lib.sh"
debian_unpacked cloud-init

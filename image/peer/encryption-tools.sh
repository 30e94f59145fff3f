#!/bin/bash
# Prints a directory with Debian 13's disk encryption programs, which the image uses too, a software TPM and Tang. The adapter tests run
# in it, because the host's systemd is older and behaves differently.
set -euo pipefail
. "$(dirname "$(readlink -f "$0")")/../lib.sh"
debian_unpacked cryptsetup-bin systemd-cryptsetup libtss2-esys-3.0.2-0t64 libtss2-rc0t64 libtss2-tcti-device0t64 swtpm socat jose tang tpm2-tools

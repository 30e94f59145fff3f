#!/bin/bash
# archive.sh IMAGE FILE: an image (build.sh) as the one file that `machinectl cluster create --image` takes.
set -euo pipefail
# Holes are told by their zeros: file systems differ in what they call one.
tar -C "$1/" --format=gnu --sparse --hole-detection=raw --owner=0 --group=0 --numeric-owner --mode=644 --mtime=@0 \
    -cf - vmlinuz initrd disk.raw cmdline manifest | gzip -1n >"$2"

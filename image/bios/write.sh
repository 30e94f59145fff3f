#!/bin/bash
# write.sh FILE: assembles notice.s into the first 440 bytes of FILE. The rest of FILE, including its partition table, is unchanged.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
x86_64-linux-gnu-as --32 --fatal-warnings -o "$work/notice.o" "$here/notice.s"
x86_64-linux-gnu-objcopy -O binary -j .text "$work/notice.o" "$work/notice"
dd if="$work/notice" of="$1" conv=notrunc status=none

#!/bin/bash
# modules.sh ROOT: leaves of the kernel's modules those of modules.list, what they need, and the firmware that they ask for. Beside ROOT,
# initrd.modules names those that are in the initrd too.
set -euo pipefail
shopt -s globstar nullglob
PATH=$PATH:/usr/sbin:/sbin
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
root=$(readlink -f "$1")
cd "$root"/usr/lib/modules/*/
version=${PWD##*/}
kept=$(mktemp)
trap 'rm -f "$kept" "$kept".*' EXIT

# The kernel is booted from outside of /usr, and its modules are stored plain: the file system compresses them.
rm -f vmlinuz
find . -name '*.ko.xz' -print0 | xargs -0 -r -P "$(nproc)" -n 64 unxz
depmod -b "$root" "$version"

while read -r line; do
    case $line in '' | '#'*) continue ;; esac
    pattern=${line#[+!]}
    case $pattern in */'**') pattern+='/*' ;; esac
    eval "paths=(kernel/$pattern.ko)" # for its braces; the list is ours
    # shellcheck disable=SC2154 # set by eval
    [ ${#paths[@]} -gt 0 ] || { echo "modules.list: this kernel has no $line" >&2; exit 1; }
    if [ "$line" = "${line#!}" ]; then
        printf '%s\n' "${paths[@]}" >>"$kept"
        [ "$line" = "${line#+}" ] || printf '%s\n' "${paths[@]}" >>"$kept.initrd"
    else
        printf '%s\n' "${paths[@]}" | grep -vxFf - "$kept" >"$kept.less"
        mv "$kept.less" "$kept"
    fi
done < <(cat "$here/modules.list" "$here/modules-${arch[name]}.list")

# "a.ko: b.ko c.ko" names all that a needs, however far.
awk -F'[: ]+' 'NR == FNR { want[$1]; next } $1 in want { for (i = 1; i <= NF; i++) if ($i != "") print $i }' \
    "$kept" modules.dep | LC_ALL=C sort -u >"$kept.all"
find kernel -name '*.ko' | LC_ALL=C sort | LC_ALL=C comm -23 - "$kept.all" | xargs -r rm
find kernel -type d -empty -delete
depmod -b "$root" "$version"

# Device nodes of modules that load when first opened, found now rather than at every boot.
while read -r module node numbers; do
    case $module in '#'*) continue ;; esac
    printf '%s! /dev/%s 0600 - - - %s\n' "${numbers%%[0-9]*}" "$node" "${numbers#?}"
done <modules.devname >"$root/usr/lib/tmpfiles.d/static-nodes.conf"

# Debian's firmware is 200 MB, of which these drivers ask for a twentieth.
xargs -a "$kept.all" modinfo -F firmware | sort -u >"$kept.asked"
cd "$root/usr/lib/firmware"
while read -r name; do
    # shellcheck disable=SC2206 # some are patterns
    files=($name)
    for file in "${files[@]}"; do
        while [ -L "$file" ]; do # a link, and what it leads to
            echo "$file"
            file=$(realpath -s --relative-to=. "$(dirname "$file")/$(readlink "$file")")
        done
        [ ! -f "$file" ] || echo "$file"
    done
done <"$kept.asked" | LC_ALL=C sort -u >"$kept.firmware"
find . -type f -printf '%P\n' -o -type l -printf '%P\n' | LC_ALL=C sort | LC_ALL=C comm -23 - "$kept.firmware" | xargs -r -d '\n' rm
find . -type d -empty -delete

# What takes a device and gives disks is in the initrd, with all that it needs. Disks that iSCSI leads to are none to install on
# (agent/node/src/storage/disks.rs).
cd "$root/usr/lib/modules/$version"
awk -F'[: ]+' 'NR == FNR { want[$1]; next } $1 in want { for (i = 1; i <= NF; i++) if ($i != "") print $i }' \
    "$kept.initrd" modules.dep | LC_ALL=C sort -u >"${root%/*}/initrd.modules"
missing=$(awk -F'[: ]+' '
    function name(path) { sub(/.*\//, "", path); sub(/\.ko$/, "", path); gsub(/-/, "_", path); return path }
    FILENAME ~ /initrd.modules$/ { there[$1]; next }
    FILENAME == "modules.alias" { if ($2 ~ /^(acpi.*|pci|usb|virtio|vmbus|xen)$/) takes[$NF]; next }
    $1 ~ /drivers\/(ata|block|message|mmc|nvdimm|nvme|scsi|usb\/storage)\// && !/scsi_transport_iscsi/ && name($1) in takes && !($1 in there)
    ' "${root%/*}/initrd.modules" modules.alias modules.dep | cut -d: -f1)
[ -z "$missing" ] || { echo "modules.list: these storage drivers are missing from the initrd (prefix them with +): ${missing//$'\n'/ }" >&2; exit 1; }

# Every device of the table has its driver. The bus writes ids in capitals.
while IFS=$'\t' read -r ids class driver what; do
    case $ids in '#'*) continue ;; esac
    case $class in 0c03) interface=30 ;; 0108) interface=02 ;; 0106) interface=01 ;; *) interface=00 ;; esac
    numbers=$(tr a-f A-F <<<"${ids%:*} ${ids#*:} ${class:0:2} ${class:2}")
    # shellcheck disable=SC2086 # four words
    alias=$(printf 'pci:v0000%sd0000%ssv00000000sd00000000bc%ssc%s' $numbers)i$interface
    modprobe --dirname "$root" --set-version "$version" --resolve-alias "$alias" | grep -qx "$driver" ||
        { echo "devices.tsv: the image has no driver $driver for $what ($ids)" >&2; exit 1; }
    case $class in
    01* | 0c0[34])
        tr - _ <"${root%/*}/initrd.modules" | grep -q "/$driver\.ko$" ||
            { echo "modules.list: the initrd has no $driver for $what ($ids)" >&2; exit 1; }
        ;;
    esac
done < <(cat "$here/devices.tsv" "$here/devices-${arch[name]}.tsv")

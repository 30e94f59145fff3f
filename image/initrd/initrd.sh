#!/bin/bash
# initrd.sh ROOT FILE: packs the initrd for the kernel of the tree ROOT: busybox, dmsetup with its
# libraries, the modules that may lead to /usr with their firmware, and init. The same bytes every time.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/../lib.sh"
root=$1 out=$(readlink -f "$2")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# What a disk may hang on (modules.list), and what init names itself.
mapfile -t modules < <(sed 's|.*/||; s|\.ko$||' "${root%/*}/initrd.modules")
read -ra checksums <<<"${arch[checksum_modules]}"
modules+=("${checksums[@]}" dm_verity erofs efivarfs loop)
# What restarts a machine that hangs, with what some of them are found by. Nothing asks for them but init, by name.
read -ra watchdogs <<<"${arch[watchdog_modules]}"
modules+=("${watchdogs[@]}")

kernel=$(basename "$root"/usr/lib/modules/*)
mkdir -p "$work/bin"
sed "s/@CHECKSUM_MODULES@/${checksums[*]}/; s/@WATCHDOG_MODULES@/${watchdogs[*]}/" "$here/init" >"$work/init"
chmod 755 "$work/init"
install -m 755 "${root%/*}/boot/busybox" "$work/bin/busybox"
ln -s busybox "$work/bin/sh"
mkdir "$work/sbin"
ln -s ../bin/busybox "$work/sbin/modprobe" # the kernel's own way to ask

# add_libraries FILE: copies the libraries that FILE needs, and those that they need.
add_libraries() {
    local name path
    for name in $(readelf -dW "$1" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p'); do
        path=lib/${arch[triplet]}/$name
        [ "$name" != "${arch[dynamic_loader]}" ] && [ ! -e "$work/$path" ] || continue
        install -D -m 755 "$root/usr/$path" "$work/$path"
        add_libraries "$work/$path"
    done
}
install -m 755 "$root/usr/sbin/dmsetup" "$work/bin/dmsetup"
add_libraries "$work/bin/dmsetup"
interpreter=$(readelf -lW "$work/bin/dmsetup" | sed -n 's/.*interpreter: \(.*\)\]/\1/p')
install -D -m 755 "$root/usr/lib/${arch[triplet]}/${arch[dynamic_loader]}" "$work$interpreter"
for module in "${modules[@]}"; do
    /sbin/modprobe --dirname "$root" --set-version "$kernel" --show-depends "$module"
done | sed -n 's/^insmod \([^ ]*\).*/\1/p' | sort -u | while read -r path; do
    install -D -m 644 "$path" "$work/lib/modules/$kernel/${path##*/}"
done
# And the firmware that they ask for.
find "$work/lib/modules" -name '*.ko' -print0 | xargs -0 /sbin/modinfo -F firmware | sort -u | while read -r name; do
    # shellcheck disable=SC2086 # some are patterns
    (cd "$root/usr/lib/firmware" && find $name -maxdepth 0 2>/dev/null || true)
done | while read -r path; do
    install -D -m 644 "$(realpath "$root/usr/lib/firmware/$path")" "$work/lib/firmware/$path"
done
cp "$root/usr/lib/modules/$kernel"/modules.{order,builtin,builtin.modinfo} "$work/lib/modules/$kernel/"
/sbin/depmod -b "$work" "$kernel"
mkdir -p "$work/etc/modprobe.d"
printf 'blacklist %s\n' "${watchdogs[@]}" >"$work/etc/modprobe.d/watchdogs.conf"
(cd "$work/lib/modules/$kernel" && rm -f modules.{order,builtin*,devname,softdep,symbols*} modules.*.bin)
check_binaries "$work" "the initrd"
find "$work" -exec touch -h -d @0 {} +
cd "$work"
find . | LC_ALL=C sort | cpio --quiet --reproducible -R 0:0 -H newc -o | zstd -q -15 >"$out"

#!/bin/bash
# bios.sh IMAGE: boots an image's disk and its installer image with SeaBIOS, and checks that each prints that UEFI is required.
set -euo pipefail
image=$(readlink -f "$1")
expected='machined requires UEFI, but this machine booted in legacy BIOS mode.'
last_words='then restart the machine.'
work=$(mktemp -d)
qemu=
trap '[ -z "$qemu" ] || kill "$qemu"; rm -rf "$work"' EXIT

fail() {
    echo "bios: $*" >&2
    exit 1
}

check() { # check DESCRIPTION DRIVE_OPTIONS
    local deadline=$((SECONDS + 60)) monitor
    rm -f "$work"/*
    mkfifo "$work/monitor"
    exec {monitor}<>"$work/monitor"
    qemu-system-x86_64 -machine q35 -m 64 -nic none -display none -no-reboot -monitor stdio -serial "file:$work/serial" \
        -drive "format=raw,snapshot=on,$2" <&"$monitor" >/dev/null &
    qemu=$!
    until grep -qsF "$last_words" "$work/serial"; do
        kill -0 "$qemu" 2>/dev/null || { qemu=; fail "$1: QEMU exited before the message appeared"; }
        [ $SECONDS -lt $deadline ] || fail "$1: the serial port has no message after 60 seconds"
        sleep 0.1
    done
    # In text mode, the video memory has a character and a colour for each of the 80 by 25 cells.
    printf 'pmemsave 0xb8000 4000 "%s"\nquit\n' "$work/screen" >&"$monitor"
    wait "$qemu"
    qemu=
    exec {monitor}>&-
    grep -qF "$expected" "$work/serial" || fail "$1: the serial port has another message: $(cat "$work/serial")"
    tr -d '\007' <"$work/screen" >"$work/text"
    grep -qaF "$expected" "$work/text" || fail "$1: the message is not on the screen"
    echo "bios: $1 prints that UEFI is required"
}

check "the disk image" "if=virtio,file=$image/disk.raw"
check "the installer image as a disk" "if=virtio,file=$image/media/medium.iso"
check "the installer image as a CD" "media=cdrom,file=$image/media/medium.iso"

#!/bin/sh
# Runs the image's udev rules on disks with the attributes of the vendors' devices. Needs its own mount namespace.
mount -t tmpfs sysfs /sys
export SYSTEMD_DEVICE_VERIFY_SYSFS=0 SYSTEMD_COLORS=0

# `udevadm test` runs only programs whose names start like those of udev's own helpers, so the shell gets such a name.
copy=$(mktemp -d)
cp -R /usr/lib/udev/rules.d "$copy"
ln -s /bin/sh "$copy/scsi_id-sh"
sed -i 's,PROGRAM="/bin/sh ,PROGRAM="scsi_id-sh ,' "$copy"/rules.d/65-machined-*
mount --bind "$copy" /usr/lib/udev

# device PATH SUBSYSTEM [ATTRIBUTE=VALUE...]
device() {
    path=/sys/devices/$1
    mkdir -p "$path" "/sys/bus/$2"
    ln -sfn "/sys/bus/$2" "$path/subsystem"
    : >"$path/uevent"
    shift 2
    for attribute; do echo "${attribute#*=}" >"$path/${attribute%%=*}"; done
}

# disk PATH [ATTRIBUTE=VALUE...]: prints the disk's Azure links, and the timeout that the rules would write.
disk() {
    parent=$1
    shift
    device "$parent" block "$@"
    mkdir "$path/queue"
    echo 30000 >"$path/queue/io_timeout"
    printf 'MAJOR=240\nMINOR=1\nDEVNAME=%s\nDEVTYPE=disk\n' "${path##*/}" >"$path/uevent"
    udevadm test --action=add "$path" >/run/udev-test 2>&1
    {
        sed -n 's/^ *DEVLINKS=//p' /run/udev-test | tr ' ' '\n' | sed -n 's,^/dev/disk/azure/,,p' | sort
        grep io_timeout /run/udev-test | grep -oE '[0-9]{6,}'
    } | paste -sd' '
}

# scsi CONTROLLER LUN [MODEL]
scsi() {
    device "$1" vmbus "device_id={$1}"
    device "$1/host0/0:0:0:$2" scsi "vendor=Msft    " "model=${3:-Virtual Disk    }"
    disk "$1/host0/0:0:0:$2/block/sdb"
}

# nvme MODEL NAMESPACE
nvme() {
    device "pci/nvme/nvme0" nvme "model=$(printf '%-40s' "$1")"
    disk "pci/nvme/nvme0/nvme0n$2" "nsid=$2"
}

expect() {
    expected=$1
    shift
    actual=$("$@")
    [ "$actual" = "$expected" ] || { echo "$*: expected '$expected', got '$actual'" >&2; exit 1; }
    rm -r /sys/devices
}

suffix=1e82-4818-a1c3-63d806ec15bb
expect os scsi "f8b3781a-$suffix" 0
expect resource scsi "f8b3781a-$suffix" 1
expect "" scsi "f8b3781a-$suffix" 2 "Virtual DVD-ROM "
expect "data/by-lun/0 scsi1/lun0" scsi "f8b3781b-$suffix" 0
expect "data/by-lun/12 scsi1/lun12" scsi "f8b3781b-$suffix" 12
expect os scsi 00000000-0000-8899-0000-000000000000 0
expect resource scsi 00000000-0001-8899-0000-000000000000 0
expect "" scsi 4f2e8a11-0000-4000-8000-000000000000 0
expect "os 240000" nvme "MSFT NVMe Accelerator v1.0" 1
expect "data/by-lun/0 240000" nvme "MSFT NVMe Accelerator v1.0" 2
expect "data/by-lun/10 240000" nvme "MSFT NVMe Accelerator v1.0" 12
expect "" nvme "Microsoft NVMe Direct Disk v2" 1
expect 4294967295 nvme "Amazon Elastic Block Store" 1
expect 4294967295 nvme nvme_card-pd 2
expect "" nvme "Samsung SSD 990 PRO 2TB" 1

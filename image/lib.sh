# Shared helpers of the image scripts; sourced, never run. Progress goes to stderr,
# because the scripts print their result (a directory) on stdout.
# shellcheck shell=bash

# shellcheck source=image/host.sh
. "$(dirname "${BASH_SOURCE[0]}")/host.sh"

# shellcheck disable=SC2034 # used by those who source this
cache_root=${XDG_CACHE_HOME:-$HOME/.cache}/machined

log() { printf '%s: %s\n' "$(basename "$0" .sh)" "$*" >&2; }
die() { log "$*"; exit 1; }

# shellcheck source=image/architecture.sh
. "$(dirname "${BASH_SOURCE[0]}")/architecture.sh"

# same_bytes: what is made from here on says nothing of when, where and by whom.
same_bytes() {
    umask 022
    export SOURCE_DATE_EPOCH=0 TZ=UTC LC_ALL=C.UTF-8
}

# quietly COMMAND...: its output only if it fails.
quietly() {
    local output
    output=$(DEBIAN_FRONTEND=noninteractive "$@" 2>&1 </dev/null) || { printf '%s\n' "$output" >&2; return 1; }
}

# need_packages NAME...: installs what is missing. Quiet and quick when all is there.
need_packages() {
    local missing=() name
    for name; do
        dpkg-query -W -f '${db:Status-Status}\n' "${name%%/*}" 2>/dev/null | grep -qx installed || missing+=("$name")
    done
    [ ${#missing[@]} -eq 0 ] && return
    log "installing ${missing[*]}"
    quietly apt-get update || true
    quietly apt-get install -y --no-install-recommends "${missing[@]}"
}

# install_recent NAME...: installs packages that are too old in Debian 12. On Debian 12, they come from backports.
# The suite is added for this one call only; the machine's apt configuration stays as it is.
install_recent() {
    local sources
    [ "$(host_release)" = debian-12 ] || { need_packages "$@"; return; }
    log "installing $* from backports"
    sources=$(mktemp -d)
    cp -r /etc/apt/sources.list.d/. "$sources/"
    apt_source deb bookworm-backports main >"$sources/machined-backports.sources"
    quietly apt-get -o Dir::Etc::SourceParts="$sources" update
    quietly apt-get -y -o Dir::Etc::SourceParts="$sources" install --no-install-recommends -t bookworm-backports "$@"
    rm -rf "$sources"
    quietly apt-get update || true # forget the extra suite again
}

# need_qemu: installs QEMU, and the UEFI firmware and software TPM for machines that boot from their own disk.
need_qemu() {
    need_packages "${arch[firmware_package]}" swtpm swtpm-tools
    if ! command -v "qemu-system-${arch[uname]}" >/dev/null || ! command -v qemu-img >/dev/null; then
        install_recent "${arch[qemu_package]}" qemu-utils
    fi
}

# kernel_image IMAGE OUT INITRD [MORE]: one file that firmware starts, of an image's kernel and an initrd, for its /usr. With a screen,
# where there is one.
kernel_image() {
    local image=$1 out=$2 initrd=$3 microcode=()
    shift 3
    [ -z "${arch[microcode_packages]}" ] || microcode=(--microcode "$image/boot/microcode")
    quietly /usr/bin/python3 "$image/boot/ukify" build --stub "$image/boot/$kernel_stub" --uname "$(cat "$image/boot/uname")" \
        --os-release "@$image/boot/os-release" --cmdline "console=tty0 $(cat "$image/cmdline")" --linux "$image/vmlinuz" \
        --initrd "$initrd" "${microcode[@]}" "$@" --output "$out"
}

# signing: the words for ukify where the build has a key that the machines' firmware knows, one a line.
signing() {
    [ -z "${SECUREBOOT_KEY:-}" ] && return
    need_packages sbsigntool
    printf '%s\n' --secureboot-private-key "$SECUREBOOT_KEY" --secureboot-certificate "${SECUREBOOT_CERTIFICATE:?must be set if SECUREBOOT_KEY is set}"
}

# usr_of IMAGE FILE: an image's /usr, as its disk has it (disk.sh).
usr_of() {
    local start size
    read -r start size < <(sfdisk --dump "$1/disk.raw" | sed -nE '/name="usr-[0-9]/{s/.*start= *([0-9]+), size= *([0-9]+).*/\1 \2/p;q}')
    dd if="$1/disk.raw" of="$2" bs=1M skip=$((start / 2048)) count=$((size / 2048)) conv=sparse status=none
}

# part IMAGE NAME FILE: the content of the first partition whose name begins so, from its beginning to its last byte that is not zero.
part() {
    local start size
    read -r start size < <(sfdisk --dump "$1/disk.raw" | sed -nE "/name=\"$2/{s/.*start= *([0-9]+), size= *([0-9]+).*/\1 \2/p;q}")
    dd if="$1/disk.raw" of="$3" bs=1M skip=$((start / 2048)) count=$((size / 2048)) conv=sparse status=none
    python3 - "$3" <<'END'
import os, sys
with open(sys.argv[1], "r+b") as file:
    end = 0
    while True:
        try:
            end = os.lseek(file.fileno(), os.lseek(file.fileno(), end, os.SEEK_DATA), os.SEEK_HOLE)
        except OSError:
            break
    file.truncate(end)
END
}

# The mirror this machine's own apt uses for Debian, found at run time: the tree names no host.
debian_mirror() {
    # shellcheck disable=SC2016 # apt fills these in
    apt-get indextargets --format '$(LABEL) $(REPO_URI)' 'Created-By: Packages' 'Label: Debian' 2>/dev/null |
        sed -n 's/^Debian //p' | grep -v -- '-security' | head -n 1
}

# apt_source KIND SUITE COMPONENTS [URI]: one deb822 stanza, by default for that mirror.
apt_source() {
    local keyring=/usr/share/keyrings/debian-archive-keyring.gpg uri=${4:-$(debian_mirror)} list
    # Debian's cloud images name their mirrors in a file, which mkosi's sandbox cannot read.
    if [[ $uri == mirror+file:* ]]; then
        list=${uri#mirror+file:}
        uri=$(awk '/^[a-z]/ { print $1; exit }' "${list%/}")
    fi
    printf 'Types: %s\nURIs: %s\nSuites: %s\nComponents: %s\nSigned-By: %s\n\n' \
        "$1" "$uri" "$2" "$3" "$keyring"
}

# image_sources: the apt sources of the node image. The security archive is the one that this machine's apt uses; without one, it is
# expected beside the main archive.
image_sources() {
    local components='main non-free-firmware' security
    # shellcheck disable=SC2016 # apt fills this in
    security=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian-Security' 2>/dev/null | sed -n 1p)
    apt_source deb 'trixie trixie-updates' "$components"
    apt_source deb trixie-security "$components" "${security:-$(debian_mirror | sed 's|/*$|-security|')}"
}

# apt_apart SOURCES WORK ARGUMENT...: apt-get with other sources than this machine's own, as if nothing were installed. The packages are
# those of the build's architecture.
apt_apart() {
    local apart=(-o "Dir::Etc::SourceParts=$1" -o Dir::Etc::SourceList=/dev/null -o "Dir::State::Lists=$2/lists"
        -o Dir::State::Status=/dev/null -o "Dir::Cache=$2" -o "APT::Architecture=${arch[debian]}" -o "APT::Architectures=${arch[debian]}")
    mkdir -p "$2"/{lists,archives}/partial
    quietly apt-get "${apart[@]}" update && quietly apt-get "${apart[@]}" "${@:3}"
}

# debian_file SOURCES PACKAGE PATH [KEPT]: one file of a package of such sources. KEPT is where the package itself stays.
debian_file() {
    local work
    work=$(mktemp -d)
    (cd "$work" && apt_apart "$1" "$work" download "$2")
    dpkg-deb --fsys-tarfile "$work/$2"_*.deb | tar -xO "./$3"
    [ -z "${4:-}" ] || mv "$work/$2"_*.deb "$4"
    rm -rf "$work"
}

# debian_unpacked PACKAGE...: prints a folder with the files of these packages of Debian 13 and of all they depend on. None is set up.
debian_unpacked() {
    local store=$cache_root/unpacked$arch_suffix place work package lock
    place=$store/$(echo "$*" | short_hash)
    mkdir -p "$store"
    exec {lock}>"$store/.lock"
    flock "$lock"
    if [ ! -d "$place" ]; then
        log "fetching $* from Debian"
        rm -rf "$store"/.unpacked.* # of runs that were killed
        work=$(mktemp -d "$store/.unpacked.XXXXXX")
        mkdir "$work/sources"
        apt_source deb trixie main >"$work/sources/debian.sources"
        apt_apart "$work/sources" "$work" install -y --download-only --no-install-recommends "$@" || { rm -rf "$work"; die "cannot download $* from Debian"; }
        for package in "$work"/archives/*.deb; do dpkg-deb -x "$package" "$work/root" || die "cannot unpack $package"; done
        mv -T "$work/root" "$place"
        rm -rf "$work"
        keep_newest 3 "$store"
    fi
    exec {lock}>&-
    echo "$place"
}

# release_bound NAME VERSION: prints RELEASE_FLOOR or RELEASE_FROM for an image of this version, and fails if the value is invalid.
release_bound() {
    local bound=${!1:-$(sed -n "s/^$1=//p" "$(dirname "${BASH_SOURCE[0]}")/release-bounds.conf")}
    [ "$2" != 0.0.0 ] || bound=0.0.0 # a development build
    [[ $bound =~ ^[0-9]+(\.[0-9]+){2}$ ]] && printf '%s\n' "$bound" "$2" | sort -CV ||
        die "invalid $1=$bound: the value must be a version no higher than $2 (see image/release-bounds.conf)"
    echo "$bound"
}

# keys_serial FOLDER: prints the serial number of the folder's keys.pem, or 0 if the file has none.
keys_serial() {
    local serial
    serial=$(sed -n '/^Serial:/{s/^Serial:[[:space:]]*//; s/[[:space:]]*$//; s/^$/empty/; p; q}' "$1/keys.pem")
    [[ ${serial:=0} =~ ^[0-9]{1,9}$ ]] || die "$1/keys.pem: the serial number must have at most nine digits, but is $serial"
    echo "$serial"
}

# short_hash: sixteen hex digits for what is on stdin.
short_hash() { sha256sum | cut -c1-16; }

# images_in_use: prints the current image of each architecture, and the image of each local cluster, including the demos. A local cluster's disks hold
# only their differences from its image, so the cluster cannot start without the image.
images_in_use() {
    local record
    readlink -f "$cache_root"/current-image* || true
    for record in "${XDG_STATE_HOME:-$HOME/.local/state}"/{,machined-demo*/}machinectl/clusters/*/cluster.json; do
        jq -r '.boots.image // .containers.image // empty' "$record" 2>/dev/null || true
    done
}

# keep_newest N DIRECTORY: prunes old results, except images that are in use; half-made ones (dot names) are left to their makers.
keep_newest() {
    local old in_use
    in_use=$(images_in_use)
    find "$2" -mindepth 1 -maxdepth 1 -type d ! -name '.*' -printf '%T@ %p\n' |
        sort -rn | tail -n "+$(($1 + 1))" | cut -d' ' -f2- |
        while IFS= read -r old; do
            grep -qxF -- "$(readlink -f "$old")" <<<"$in_use" || rm -rf -- "$old"
        done
}

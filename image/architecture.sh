# Selects the CPU architecture to build for, and provides the tools to build for an architecture other than the host's. lib.sh
# sources this file. ARCH names the architecture; the default is the host's.
# shellcheck shell=bash disable=SC2154

# The facts of architectures.tsv, for the architecture of the build and for the host's.
declare -gA arch=() host_arch=()

# load_architecture ARRAY NAME: fills ARRAY with the facts of an architecture. NAME may also be the kernel's or Debian's name.
load_architecture() {
    local -n facts=$1
    local table column='' index fields
    table=$(dirname "${BASH_SOURCE[0]}")/architectures.tsv
    while IFS=$'\t' read -ra fields; do
        case ${fields[0]:-} in name | uname | debian) ;; *) continue ;; esac
        for ((index = 1; index < ${#fields[@]}; index++)); do [ "${fields[index]}" != "$2" ] || column=$index; done
    done <"$table"
    [ -n "$column" ] || return 1
    while IFS=$'\t' read -ra fields; do
        # shellcheck disable=SC2034,SC2004 # a reference to the caller's associative array
        [[ ${fields[0]:-#} == '#'* ]] || facts[${fields[0]}]=${fields[column]#-}
    done <"$table"
}

load_architecture host_arch "$(uname -m)" || die "cannot build on a $(uname -m) host: use an x86-64 or arm64 host"

is_cross_build() { [ "${arch[name]}" != "${host_arch[name]}" ]; }

# use_architecture NAME: selects the architecture for this script.
# shellcheck disable=SC2034 # used by the scripts that source this file
use_architecture() {
    load_architecture arch "$1" || die "unsupported ARCH=$1: choose x86-64 or arm64"
    # The file in EFI/BOOT that the firmware starts, and the stub with which a kernel image begins.
    boot_loader_file=BOOT${arch[efi]^^}.EFI kernel_stub=linux${arch[efi]}.efi.stub
    # The end of the names of cache folders, so that the builds for one architecture never evict those for another.
    arch_suffix=
    ! is_cross_build || arch_suffix=-${arch[name]}
    # The folder in the checkout that has the results of cargo.sh, in a folder for each profile.
    cargo_output=target
    ! is_cross_build || cargo_output=target/cross/${arch[rust]}
}
use_architecture "${ARCH:-${host_arch[name]}}"

# use_architecture_of IMAGE: selects the architecture of a built image. Images from before arm64 support name none.
use_architecture_of() { use_architecture "$(cat "$1/kit/architecture" 2>/dev/null || echo x86-64)"; }

# need_compiler: installs the C compiler for the architecture. Its commands start with the architecture's triplet.
need_compiler() {
    if is_cross_build; then
        need_packages "gcc-${arch[triplet]//_/-}" "libc6-dev-${arch[debian]}-cross"
    else
        need_packages binutils gcc libc6-dev linux-libc-dev
    fi
}

# user_emulator: prints the path of QEMU's static emulator for the architecture's programs. The package is not installed, because it
# would register its emulators for the whole host.
user_emulator() {
    local name=qemu-${arch[uname]} folder=$cache_root/emulators work
    if [ ! -x "$folder/$name" ]; then
        log "fetching $name from Debian"
        mkdir -p "$folder"
        work=$(mktemp -d "$folder/.download.XXXXXX")
        apt_source deb trixie main >"$work/debian.sources"
        if ! (use_architecture "${host_arch[name]}" && debian_file "$work" qemu-user "usr/bin/$name") >"$work/$name" || [ ! -s "$work/$name" ]; then
            rm -rf "$work"
            die "cannot download Debian's package qemu-user"
        fi
        chmod 755 "$work/$name"
        mv "$work/$name" "$folder/"
        rm -rf "$work"
    fi
    echo "$folder/$name"
}

# run_program PROGRAM ARGUMENT...: runs a program of the architecture that needs at most the C compiler's libraries.
run_program() {
    local emulator
    is_cross_build || { "$@"; return; }
    emulator=$(user_emulator) || return
    "$emulator" -L "/usr/${arch[triplet]}" "$@"
}

# with_emulation COMMAND...: runs a command that may start programs of the architecture, such as the scripts of packages.
with_emulation() {
    local emulator
    is_cross_build || { "$@"; return; }
    emulator=$(user_emulator) || return
    python3 -B "$(dirname "${BASH_SOURCE[0]}")/emulate.py" "$emulator" "${arch[elf_machine]}" "$@"
}

# check_binaries FOLDER DESCRIPTION: ends the build if the folder has an ELF file for another architecture.
check_binaries() {
    python3 -B "$(dirname "${BASH_SOURCE[0]}")/foreign_binaries.py" "${arch[elf_machine]}" "$1" ||
        die "$2 is for ${arch[name]}, but the files above are built for another architecture"
}

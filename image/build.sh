#!/bin/bash
# Builds the node image and prints the directory that holds it: vmlinuz, initrd, disk.raw,
# cmdline, manifest. Two layers, both cached outside the tree under the hash of their inputs:
#   base    packages (mkosi.conf, mkosi.finalize): a minute, changes rarely
#   image   base + components + tree/ + the agent, sealed: seconds, changes with the agent
# MACHINED_BINARY names the agent's binary, with machined-offsite and machinectl beside it; without it the image is made without an agent.
# MACHINED_VERSION is the system's version: three numbers, greater than those of the last release. Without it: 0.0.0.
# OLDER_KUBERNETES and OLDER_ETCD add older minors (older.sh). ETCD_MINOR=3.6 has that one in place of the newest.
# ARCH=arm64 or ARCH=x86-64 selects the CPU architecture (architecture.sh). MACHINED_BINARY must be built for that architecture.
# DEBIAN_TODAY=1 makes the base anew, of the packages that Debian has today.
# INPUTS_ONLY=1 builds the components and the base, and no image.
# EXTENSION_LEVEL overrides the image's extension level. Tests use it to simulate a release with another base.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
same_bytes
dist=$here/../agent/machined/dist
images=$cache_root/image$arch_suffix
bases=$cache_root/image-base$arch_suffix
mkdir -p "$images" "$bases"

need_packages binutils debian-archive-keyring ca-certificates erofs-utils cryptsetup-bin fdisk kmod cpio zstd \
    busybox-static dosfstools mtools python3-pefile
need_compiler
command -v mkosi >/dev/null || install_recent mkosi

# digest PATH...: one line for names and contents, and for what is a program. Other modes are those of somebody's umask.
digest() {
    (cd "$here" && find "$@" -type f \( ! -perm -100 -o -print \) -exec sha256sum {} + -o -type l -printf '%l %p\n') | sort | short_hash
}

# boot_parts BASE SOURCES: what a disk is made bootable with leaves the tree: systemd's boot loader and stub, what joins them with a
# kernel, the processors' microcode, and the initrd's shell.
boot_parts() {
    local base=$1 lib=$1/root/usr/lib
    mkdir "$base/boot"
    mv "$lib/systemd/boot/efi/$kernel_stub" "$base/boot/"
    # The one part that no update replaces. Debian 13's leaves a machine in the firmware's shell when an image is refused; later ones
    # restart, and count that.
    mkdir "$base/forky"
    apt_source deb forky main >"$base/forky/debian.sources"
    debian_file "$base/forky" systemd-boot-efi "usr/lib/systemd/boot/efi/systemd-boot${arch[efi]}.efi" "$base/boot/loader.deb" \
        >"$base/boot/loader.efi"
    rm -r "$base/forky"
    rm -r "$lib/systemd/boot"
    [ -z "${arch[microcode_packages]}" ] || pack_microcode "$base"
    debian_file "$2" systemd-ukify usr/bin/ukify >"$base/boot/ukify"
    debian_file "$2" busybox-static usr/bin/busybox "$base/boot/busybox.deb" >"$base/boot/busybox"
}

# pack_microcode BASE: moves the microcode of Intel's and AMD's processors into the archive that the kernel reads at boot.
pack_microcode() {
    local base=$1 lib=$1/root/usr/lib
    mkdir -p "$base/boot/ucode/kernel/x86/microcode"
    cat "$lib"/firmware/intel-ucode/* >"$base/boot/ucode/kernel/x86/microcode/GenuineIntel.bin"
    cat "$lib"/firmware/amd-ucode/*.bin >"$base/boot/ucode/kernel/x86/microcode/AuthenticAMD.bin"
    find "$base/boot/ucode" -exec touch -d @0 {} +
    (cd "$base/boot/ucode" && find kernel | LC_ALL=C sort | cpio --quiet --reproducible -R 0:0 -H newc -o) >"$base/boot/microcode"
    rm -r "$lib"/firmware/{intel,amd}-ucode "$base/boot/ucode"
}

# save_kit BASE SOURCES: saves the parts of the extension kit that depend on the base. Debian's mirror drops a kernel's packages soon
# after the next kernel appears, so they cannot be downloaded when an extension is built.
save_kit() {
    local kit=$1/kit release common version work
    release=$(basename "$1"/root/usr/lib/modules/*)
    version=$(dpkg-query --admindir="$1/dpkg" -W -f '${Version}' "linux-image-$release")
    common=${release%-"${arch[debian]}"}
    mkdir "$kit"
    echo "${arch[name]}" >"$kit/architecture"
    work=$(mktemp -d)
    (cd "$kit" && apt_apart "$2" "$work" download \
        {linux-{image,headers}-"$release",linux-headers-"$common"-common,linux-kbuild-"$common"}="$version")
    rm -rf "$work"
    cp "$1/dpkg/status" "$kit/"
    (cd "$1/root" && find usr -type f -print0 | sort -z | xargs -0 sha256sum) >"$kit/digests"
}

build_base() { # build_base KEY
    local work sources
    rm -rf "$bases"/.base.* # of runs that were killed; the lock says nobody uses them
    work=$(mktemp -d "$bases/.base.XXXXXX")
    # shellcheck disable=SC2064
    trap "rm -rf '$work'" EXIT
    log "building the Debian base tree; this takes $(is_cross_build && echo "several minutes under emulation" || echo "about a minute")"
    sources=$work/pkgmngr/etc/apt/sources.list.d/mkosi.sources
    mkdir -p "$(dirname "$sources")" "$work/workspace" "$work/out" "$bases/.packages"
    image_sources >"$sources"
    with_emulation mkosi --architecture "${arch[name]}" --environment "TRIPLET=${arch[triplet]}" \
        --package "${arch[kernel_package]}${arch[microcode_packages]:+,}${arch[microcode_packages]// /,}" \
        --directory "$here" --package-manager-tree "$work/pkgmngr" --cache-dir "$bases/.packages" \
        --workspace-dir "$work/workspace" --output-dir "$work/out" --force build >"$work/log" 2>&1 </dev/null ||
        { tail -n 40 "$work/log" >&2; die "cannot build the Debian base tree: mkosi failed"; }
    mkdir -p "$work/base/root"
    mv "$work/out/base/usr" "$work/out/base/etc" "$work/base/root/"
    mv "$work/out/base/var/lib/dpkg" "$work/base/"
    mv "$work/out/base"/boot/vmlinuz-* "$work/base/vmlinuz"
    ln -s usr/lib "$work/base/root/lib" # where modprobe looks
    boot_parts "$work/base" "$(dirname "$sources")"
    "$here/modules.sh" "$work/base/root"
    save_kit "$work/base" "$(dirname "$sources")"
    [ ! -d "$bases/$1" ] || mv -T "$bases/$1" "$work/before"
    mv -T "$work/base" "$bases/$1"
    rm -rf "$work"
    trap - EXIT
    keep_newest 2 "$bases"
}

# programs FROM TO NAME...: one that is a link to another there comes with that one.
programs() {
    local from=$1 to=$2 name target
    shift 2
    for name; do
        target=$(readlink "$from/$name" || true)
        if [ -n "$target" ]; then
            [ -e "$to/$target" ] || install -m 755 "$from/$target" "$to/"
            ln -sf "$target" "$to/$name"
        else
            install -m 755 "$from/$name" "$to/"
        fi
    done
}

# older_minors ROOT: each in a folder of its own, which agent/plan/src/render/images.rs names.
older_minors() {
    local lib=$1/usr/lib program its from name
    while read -r program its from; do
        mkdir -p "$lib/$program/${its%.*}"
        case $program in
        kubernetes) programs "$from" "$lib/$program/${its%.*}" kubelet kube-apiserver kube-controller-manager kube-scheduler kube-proxy ;;
        etcd) programs "$from" "$lib/$program/${its%.*}" etcd etcdutl ;;
        esac
    done <<<"$older"
    [ -n "${OLDER_KUBERNETES:-}" ] || return 0
    mkdir "$lib/kubernetes/node"
    for name in kubelet kube-proxy; do
        if [ -L "$lib/kubernetes/bin/$name" ]; then
            ln -s "../bin/$(readlink "$lib/kubernetes/bin/$name")" "$lib/kubernetes/node/$name"
        else
            mv "$lib/kubernetes/bin/$name" "$lib/kubernetes/node/"
        fi
        ln -sf "../node/$name" "$lib/kubernetes/bin/$name"
    done
    install -D -m 644 "$here/older/kubelet.conf" "$lib/systemd/system/kubelet.service.d/minor.conf"
}

# versions PROGRAM NEWEST: all that the image has of it, the newest first.
versions() { { echo "$2"; awk -v program="$1" '$1 == program { print $2 }' <<<"$older"; } | paste -sd' '; }

# assemble ROOT: the final tree. Base files are hard links, so everything here replaces, never edits.
assemble() {
    local root=$1 etc=$1/usr/share/factory/etc path
    cp -al "$base/root/usr" "$root/usr"
    mkdir -p "$root/usr/lib/kubernetes/bin" "$root/usr/lib/cni" "$etc"
    programs "$kubernetes" "$root/usr/lib/kubernetes/bin" kubelet kube-apiserver kube-controller-manager kube-scheduler kube-proxy
    programs "$coredns" "$root/usr/lib/kubernetes/bin" coredns
    # etcdctl is for a workstation: here is no shell to run it from. etcdutl makes a cluster of a copy
    # (machined-etcd-restore.service).
    programs "$etcd" "$root/usr/bin" etcd etcdutl
    programs "$containerd" "$root/usr/bin" containerd containerd-shim-runc-v2 ctr
    programs "$runc" "$root/usr/bin" runc
    # Hard links, so that an add-on that overwrites one plugin leaves the others intact (opt-cni-bin.mount).
    install -m 755 "$cni/cni" "$root/usr/lib/cni/"
    find "$cni" -type l -printf '%f\n' | xargs -I NAME ln "$root/usr/lib/cni/cni" "$root/usr/lib/cni/NAME"
    rm "$root/usr/lib/cni/cni"
    # What configs are checked against.
    echo "$kubernetes_version" >"$root/usr/lib/kubernetes/version"
    tar -C "$here/tree" --mode=u=rwX,go=rX,a-s -c . | tar -C "$root" --no-same-owner -x
    sed "s/@VERSION@/$version/; s/@BUILD@/$key/" "$here/tree/usr/lib/os-release" >"$root/usr/lib/os-release"
    printf 'MACHINED_KUBERNETES="%s"\nMACHINED_ETCD="%s"\n' "$(versions kubernetes "$kubernetes_version")" "$(versions etcd "$(cat "$etcd/VERSION")")" \
        >>"$root/usr/lib/os-release"
    printf 'MACHINED_RELEASE_FLOOR=%s\nMACHINED_KEYS_SERIAL=%s\nSYSEXT_LEVEL=%s\n' "$floor" "$serial" "$level" >>"$root/usr/lib/os-release"
    [ -z "$older" ] || older_minors "$root"
    install -m 644 "$release_keys/root.pem" "$root/usr/share/machined/release-roots.pem"
    "$here/embedded/image.sh" "$root/usr/share/machined/embedded.tar"
    if [ -n "${MACHINED_BINARY:-}" ]; then
        install -D -m 755 "$MACHINED_BINARY" "$root/usr/bin/machined"
        install -m 755 "$(dirname "$MACHINED_BINARY")/machined-offsite" "$root/usr/bin/"
        # Control planes plan a cluster file from Git with the code of `machinectl apply`.
        install -D -m 755 "$(dirname "$MACHINED_BINARY")/machinectl" "$root/usr/libexec/machinectl"
        for path in "$dist"/*.{service,socket,target,timer,path,mount}; do
            [ -e "$path" ] && install -m 644 "$path" "$root/usr/lib/systemd/system/"
        done
        for path in sysusers.d tmpfiles.d sysctl.d modules-load.d; do
            [ -d "$dist/$path" ] && install -m 644 "$dist/$path"/* "$root/usr/lib/$path/"
        done
        for unit in machined machined-trial; do
            ln -sf "../$unit.service" "$root/usr/lib/systemd/system/multi-user.target.wants/$unit.service"
        done
        ln -sf ../machined-disk-health.timer "$root/usr/lib/systemd/system/multi-user.target.wants/"
    fi

    # /etc is made anew at every boot from these files: users, resolver, trust, and little else.
    for path in group gshadow passwd shadow ld.so.conf ld.so.conf.d mke2fs.conf ssl protocols services ethertypes; do
        cp -a "$base/root/etc/$path" "$etc/"
    done
    rm -rf "$etc/ssl/private"
    # keepalived does not start without this list of its build's options.
    install -D -m 644 "$base/root/etc/keepalived/keepalived.config-opts" -t "$etc/keepalived"
    # Mounting NFS asks for the one, iSCSI for the other.
    cp -a "$base/root/etc/netconfig" "$etc/"
    install -D -m 644 "$base/root/etc/iscsi/iscsid.conf" -t "$etc/iscsi"
    # AppArmor profiles include these files. The folder itself stays writable, for add-ons that install profiles.
    mkdir "$etc/apparmor.d" "$etc/apparmor"
    : >"$etc/apparmor/parser.conf"
    for path in abi abstractions tunables; do ln -s "/usr/share/apparmor.d/$path" "$etc/apparmor.d/"; done
    printf 'passwd: files\ngroup: files\nshadow: files\nhosts: files dns\n' >"$etc/nsswitch.conf"
    printf '127.0.0.1 localhost\n::1 localhost\n' >"$etc/hosts"
    # Linux asks servers of NFS 4.2 for holes in files, and nfs-ganesha before 6.2 answers that whole files are holes.
    printf '[ NFSMount_Global_Options ]\nDefaultvers=4.1\n' >"$etc/nfsmount.conf"
    : >"$etc/machine-id" # empty, not absent: the id comes from the firmware, and no boot is a "first" one
    ln -s ../usr/lib/os-release "$etc/os-release"
    ln -s ../proc/self/mounts "$etc/mtab"
    ln -s ../run/systemd/resolve/stub-resolv.conf "$etc/resolv.conf"
    mkdir -p "$etc"/{cni/net.d,containerd,haproxy,keepalived,kubernetes,systemd/network,modules-load.d,sysctl.d,udev}
    # Add-ons mount Kubernetes' default directory for FlexVolume drivers, and Calico's operator writes to it.
    mkdir -p "$root/usr/libexec/kubernetes/kubelet-plugins/volume"
    ln -s ../../../../../var/lib/kubelet/volumeplugins "$root/usr/libexec/kubernetes/kubelet-plugins/volume/exec"
    ln -s usr/share/factory/etc "$root/etc"
    systemd-sysusers --root="$root" 2>/dev/null
    run_program "$root/usr/sbin/ldconfig" -r "$root"
    rm -f "$root/etc" "$etc"/*-
    check_binaries "$root" "the image"
}

# manifest ROOT: what the image is made of.
manifest() {
    local root=$1 name path
    {
        echo "kubernetes $kubernetes_version"
        for path in "$etcd" "$containerd" "$runc" "$coredns" "$cni"; do
            name=${path##*/}
            echo "${name%%-*} $(cat "$path/VERSION")"
        done
        awk 'NF { print "older-" $1, $2 }' <<<"$older"
        cat "$root/usr/share/machined/packages"
    }
}

# Building the components takes long, so an agent for the wrong architecture is refused first.
if [ -n "${MACHINED_BINARY:-}" ] && [ "$(od -An -t u2 -j 18 -N 2 "$MACHINED_BINARY" | tr -d ' ')" != "${arch[elf_machine]}" ]; then
    die "MACHINED_BINARY=$MACHINED_BINARY is not a program for ${arch[name]}: build the agent with the same ARCH as the image"
fi
kubernetes=$(KEEP_GO_CACHE=1 "$here/kubernetes.sh") # the others go on with it
kubernetes_version=$(cat "$kubernetes/VERSION" 2>/dev/null || "$kubernetes/kubelet" --version | cut -d' ' -f2)
older=$("$here/older.sh")
{ read -r etcd; read -r containerd; read -r runc; read -r coredns; read -r cni; } \
    < <("$here/components.sh" "etcd${ETCD_MINOR:+-$ETCD_MINOR}" containerd runc coredns cni)
[ -n "${cni:-}" ] || die "cannot build the image: components.sh did not build all components"
for all in "$(versions kubernetes "$kubernetes_version")" "$(versions etcd "$(cat "$etcd/VERSION")")"; do
    tr ' ' '\n' <<<"$all" | cut -d. -f1,2 | sort -CruV || die "invalid version list $all: each older minor version must be lower than the image's default version, and they must be listed newest first"
done
base_key=$( (digest mkosi.conf mkosi.finalize modules{,-"${arch[name]}"}.list modules.sh devices{,-"${arch[name]}"}.tsv
    echo "${arch[name]} ${arch[kernel_package]} ${arch[microcode_packages]}"
    declare -f boot_parts pack_microcode image_sources save_kit) | short_hash)
base=$bases/$base_key
exec 9>"$images/.lock"
flock 9 # two callers would only do the same work twice
if [ ! -d "$base" ] || [ -n "${DEBIAN_TODAY:-}" ]; then build_base "$base_key"; fi
[ -z "${INPUTS_ONLY:-}" ] || exit 0

version=${MACHINED_VERSION:-0.0.0}
[[ $version =~ ^(0|[1-9][0-9]{0,6})(\.(0|[1-9][0-9]{0,6})){2}$ ]] || die "invalid MACHINED_VERSION=$version: use three numbers, such as 1.2.0"
release_keys=$("$here/release-keys.sh")
floor=$(release_bound RELEASE_FLOOR "$version")
serial=$(keys_serial "$release_keys")
# An extension fits the images of one level. The level changes with the base and its packages, but not with the agent.
level=${EXTENSION_LEVEL:-$( (echo "$base_key"; cat "$base/root/usr/share/machined/packages") | short_hash)}
[[ $level =~ ^[0-9a-f]{16}$ ]] || die "invalid EXTENSION_LEVEL=$level: use 16 hexadecimal digits"
# The image has its key in it, so this names no folder of the machine that builds.
key=$( (echo "$base_key $version $floor $serial $level"; basename -a "$kubernetes" "$etcd" "$containerd" "$runc" "$coredns" "$cni"; digest architectures.tsv build.sh disk.sh bios tree embedded initrd older
    awk -F/ '{ print $NF }' <<<"$older"
    cat "$release_keys/root.pem" "$base/root/usr/share/machined/packages" "$base"/boot/{loader.efi,busybox}
    [ -z "${SECUREBOOT_KEY:-}" ] || sha256sum <"$SECUREBOOT_KEY"
    if [ -n "${MACHINED_BINARY:-}" ]; then cat "$MACHINED_BINARY" "$(dirname "$MACHINED_BINARY")"/{machined-offsite,machinectl} | sha256sum; digest ../agent/machined/dist; fi) | short_hash)
out=$images/$key
if [ ! -d "$out" ]; then
    rm -rf "$images"/.image.*
    work=$(mktemp -d "$images/.image.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    log "assembling the root file system"
    mkdir "$work/root" "$work/out"
    assemble "$work/root"
    log "building the initrd and the disk image"
    "$here/initrd/initrd.sh" "$base/root" "$work/out/initrd"
    cp "$base/vmlinuz" "$work/out/vmlinuz"
    "$here/disk.sh" "$base" "$work/root" "$work/out" "$version" "$key"
    manifest "$work/root" >"$work/out/manifest"
    cp -al "$base/kit" "$work/out/"
    echo "$level" >"$work/out/kit/level"
    (cd "$work/root" && find usr -printf '%y\t%p\t%l\n' | sort) >"$work/out/kit/files"
    ln -s "../../${bases##*/}/$base_key" "$work/out/base"
    mv -T "$work/out" "$out"
    keep_newest 5 "$images"
fi
touch "$out"
echo "$out"

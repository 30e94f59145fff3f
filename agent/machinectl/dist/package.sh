#!/bin/bash
# package.sh MACHINECTL FOLDER: puts the program with its completions and manual pages into a .deb and a .tar.gz in FOLDER. In both it is
# called machinedctl, so that it stands beside systemd's machinectl. ARCH names the program's CPU architecture.
set -euo pipefail
. "$(dirname "$(readlink -f "$0")")/../../../image/lib.sh"
# The same bytes, whoever makes them and when.
umask 022
export SOURCE_DATE_EPOCH=0
program=$(readlink -f "$1") out=$(readlink -m "$2")
name=machinedctl
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

root=$work/root
install -D -m 755 "$program" "$root/usr/bin/$name"
need_compiler
"${arch[triplet]}-strip" "$root/usr/bin/$name"
own=$root/usr/bin/$name
version=$(run_program "$own" --version | cut -d' ' -f2)

completion() { # completion SHELL FILE
    mkdir -p "$root/usr/share/$(dirname "$2")"
    run_program "$own" completions "$1" >"$root/usr/share/$2"
}
completion bash "bash-completion/completions/$name"
completion zsh "zsh/vendor-completions/_$name"
completion fish "fish/vendor_completions.d/$name.fish"
run_program "$own" man "$root/usr/share/man/man1" 2>/dev/null
gzip -9n "$root"/usr/share/man/man1/*.1
install -D -m 644 "$(dirname "$(readlink -f "$0")")/../../../LICENSE" "$root/usr/share/doc/$name/copyright"

mkdir -p "$out"
tar -C "$root/usr" --owner=0 --group=0 --sort=name --mtime=@0 -czf "$out/$name-$version-${arch[uname]}.tar.gz" bin share

mkdir "$root/DEBIAN"
# The oldest C library that has all of what it asks for.
libc=$(readelf -W --dyn-syms "$own" | grep -o 'GLIBC_[0-9.]*' | sort -Vu | tail -1)
cat >"$root/DEBIAN/control" <<CONTROL
Package: $name
Version: $version
Architecture: ${arch[debian]}
Maintainer: machined
Depends: libc6 (>= ${libc#GLIBC_})
Section: admin
Priority: optional
Description: sets up and looks after machines that run machined
 The command line for Kubernetes nodes without SSH: configs, enrolment,
 clusters, etcd, and what is wrong with them.
CONTROL
dpkg-deb --root-owner-group -Zgzip --build "$root" "$out/${name}_${version}_${arch[debian]}.deb" >/dev/null
ls -l "$out"

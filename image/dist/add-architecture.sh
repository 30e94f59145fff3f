#!/bin/bash
# add-architecture.sh FOLDER VERSION: adds the architecture to the names of a release's files. For x86-64, each former name becomes a link,
# so that existing download scripts keep working.
set -euo pipefail
# shellcheck source=image/lib.sh
. "$(dirname "$(readlink -f "$0")")/../lib.sh"
cd "$1"
version=$2 architecture=${arch[uname]}

rename() {
    mv --no-clobber -- "$1" "$2"
    [ "${arch[name]}" = x86-64 ] || return 0
    case $1 in
        *.zst) ln -- "$2" "$1" ;; # zstd refuses to read a symbolic link
        *) ln -s -- "$2" "$1" ;;
    esac
}

for file in medium.* "machined-$version"[.-]* "machinedctl-$version".*; do
    case $file in
        *"-$architecture"[.-]*) ;;
        medium.*) rename "$file" "medium-$architecture.${file#medium.}" ;;
        *) rename "$file" "${file/"-$version"/-$version-$architecture}" ;;
    esac
done

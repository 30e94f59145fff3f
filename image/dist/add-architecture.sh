#!/bin/bash
# add-architecture.sh FOLDER VERSION: adds the architecture to the names of a release's files. Each former name becomes a link, so that
# existing download scripts keep working.
set -euo pipefail
cd "$1"
version=$2 architecture=x86_64

rename() {
    mv --no-clobber -- "$1" "$2"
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

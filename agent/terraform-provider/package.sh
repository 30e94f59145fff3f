#!/bin/bash
# Builds the provider's archive, with MACHINECTL inside, and adds it to the filesystem mirror OUT.
# The manifest and the checksums beside the archive are the other files that a registry needs.
# OS_ARCH is the platform of MACHINECTL, such as linux_arm64, and defaults to this computer's.
set -euo pipefail
if (($# < 2 || $# > 3)) || [[ ! -f $1 ]]; then
    echo "usage: package.sh MACHINECTL OUT [OS_ARCH], where MACHINECTL is an existing file" >&2
    exit 2
fi
umask 022
here=$(dirname "$(readlink -f "$0")")
root=$here/../..
GOTOOLCHAIN=$(cat "$root/image/components/go-version")
export GOTOOLCHAIN CGO_ENABLED=0 GOFLAGS='-trimpath -buildvcs=false' GOWORK=off GOAMD64=v1 GOARM64=v8.0 LC_ALL=C
platform=${3:-$(go env GOHOSTOS)_$(go env GOHOSTARCH)}
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
name=terraform-provider-machined
out=$(readlink -m "$2")/machined.internal/machined/machined
archive=${name}_${version}_$platform.zip
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

install -D -m 755 "$1" "$work/files/machinectl"
install -m 644 "$root/LICENSE" "$work/files/LICENSE"
cd "$here"
GOOS=${platform%_*} GOARCH=${platform#*_} go build -ldflags "-s -w -buildid= -X main.version=$version" \
    -o "$work/files/${name}_v$version" .
go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' . | sort -u |
    while read -r module directory; do
        printf '\n==== %s ====\n\n' "$module"
        cat "$directory"/LICENSE*
    done >"$work/files/THIRD-PARTY-LICENSES"

# Sorted names and ZipInfo's fixed default time make the archive reproducible.
python3 - "$work/files" "$work/$archive" <<'PYTHON'
import pathlib, sys, zipfile

with zipfile.ZipFile(sys.argv[2], "w") as archive:
    for path in sorted(pathlib.Path(sys.argv[1]).iterdir()):
        entry = zipfile.ZipInfo(path.name)
        entry.external_attr = path.stat().st_mode << 16
        archive.writestr(entry, path.read_bytes(), zipfile.ZIP_DEFLATED)
PYTHON

mkdir -p "$out"
cd "$out"
mv "$work/$archive" .
echo '{"version": 1, "metadata": {"protocol_versions": ["6.0"]}}' >"${name}_${version}_manifest.json"
sha256sum "${name}_${version}"_*.zip "${name}_${version}_manifest.json" >"${name}_${version}_SHA256SUMS"
echo "$out/$archive"

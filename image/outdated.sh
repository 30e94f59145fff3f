#!/bin/bash
# outdated.sh IMAGE: lists the packages of a built image for which Debian has a newer version. Fails if one is a security update.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
# shellcheck source=lib.sh
. "$here/lib.sh"
status=${1:?usage: outdated.sh IMAGE}/base/dpkg/status
[ -f "$status" ] || die "$1 is not the folder of a built image: it has no base/dpkg/status. Run: just image"
use_architecture_of "$1"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/sources" "$work/lists/partial"
image_sources >"$work/sources/image.sources"
apt=(apt-get -o "Dir::Etc::SourceParts=$work/sources" -o Dir::Etc::SourceList=/dev/null -o "Dir::State::Lists=$work/lists"
    -o "Dir::State::Status=$(readlink -f "$status")" -o "Dir::Cache=$work"
    -o "APT::Architecture=${arch[debian]}" -o "APT::Architectures=${arch[debian]}")
# By default apt only warns about an archive that it cannot reach, and the image would look up to date.
quietly "${apt[@]}" update --error-on=any || die "cannot read Debian's package lists"

# An upgrade is printed as: Inst NAME [INSTALLED] (AVAILABLE ARCHIVE, ARCHIVE [ARCHITECTURE])
LC_ALL=C "${apt[@]}" --simulate --no-install-recommends dist-upgrade | awk '
    $1 == "Inst" && $3 ~ /^\[/ {
        is_security = /Debian-Security/
        security += is_security
        outdated++
        gsub(/[][(]/, "")
        printf "%-32s %-28s -> %-28s %s\n", $2, $3, $4, is_security ? "security update" : ""
    }
    END {
        printf "outdated packages: %d; security updates: %d\n", outdated, security
        if (security) print "Rebuild the image with: DEBIAN_TODAY=1 just image"
        exit security > 0
    }'

#!/bin/bash
# bench.sh MACHINED MACHINECTL [PART...]: makes the image with the agent as released and measures it against
# its peers. Prints one table; says on stderr what it waits for. docs/bench.md says how to read it.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
MACHINED_BINARY=$(readlink -f "$1") MACHINECTL=$(readlink -f "$2")
shift 2
export MACHINED_BINARY MACHINECTL IMAGE_SCRIPTS=$here MACHINED=$MACHINED_BINARY
"$here/../.ci/setup" tests
# These parts run on the host and need no image.
for part in "${@:-ready}"; do
    case $part in agents | terraform | secrets) continue ;; esac
    need_packages binutils erofs-utils zstd
    case " ${*:-ready} " in *" ready "* | *" boot "* | *" encryption "* | *" upgrade "* | *" tunnel "*) need_qemu ;; esac
    MACHINED_IMAGE=$("$here/build.sh")
    export MACHINED_IMAGE
    break
done
if [[ " ${*:-upgrade} " =~ \ (upgrade|containers|rollout)\  ]]; then
    export MACHINED_RELEASES=$here/../target/releases-bench
    MACHINED_VERSION=0.0.1 "$here/release.sh" "$MACHINED_RELEASES/0.0.1.release"
fi
if [[ " ${*:-minor} " == *" minor "* ]]; then
    TWO_MINORS_IMAGE=$(OLDER_KUBERNETES=1.36 "$here/build.sh")
    PREVIOUS_KUBERNETES_BINARIES=$(KUBERNETES_MINOR=1.36 "$here/components.sh" kubernetes)
    export TWO_MINORS_IMAGE PREVIOUS_KUBERNETES_BINARIES
fi
[[ ! " ${*:-join} " =~ \ (join|minor|load)\  ]] || "$here/../.ci/tool" docker-registry >/dev/null
if [[ " ${*:-terraform} " == *" terraform "* ]]; then
    PATH=$PATH:$("$here/../.ci/tool" go tofu)/bin
    export PROVIDER_MIRROR=$here/../target/provider-bench
    rm -rf "$PROVIDER_MIRROR"
    "$here/../agent/terraform-provider/package.sh" "$MACHINECTL" "$PROVIDER_MIRROR" >&2
fi
export STORY_LOGS=$cache_root/bench
# Snapshots must be outside STORY_LOGS, whose disks are deleted.
export MACHINED_SNAPSHOTS=${MACHINED_SNAPSHOTS:-$cache_root/snapshots}
mkdir -p "$STORY_LOGS"
# However it ends, the disks go; consoles and files of what failed stay. Machines end with the bench by themselves.
tidy() {
    find "$STORY_LOGS" \( -name '*.qcow2' -o -name '*.erofs*' \) -delete
    [ -z "$(find "$STORY_LOGS" -name '*.log' -print -quit)" ] || log "the logs of the failed runs are in $STORY_LOGS"
}
trap tidy EXIT
trap 'kill "$bench"; wait "$bench"; exit 130' INT TERM
cargo build --quiet -p qemu-tests --bins
"$here/programs.sh" "$(cargo metadata --quiet --no-deps --format-version 1 | jq -r .target_directory)/debug/bench" "$@" &
bench=$!
wait "$bench"

#!/bin/bash
# earlier-image.sh VERSION: prints the folder of the previous release's node image, built by that release's own scripts.
# The image trusts the same release keys as the current image, so it can be upgraded to the current release.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
# shellcheck source=image/lib.sh
. "$here/../image/lib.sh"
agent=$("$here/earlier-agent.sh")
folder=$(dirname "$agent")
keys=$("$here/../image/release-keys.sh")
# A cache of its own keeps this build from evicting the current images. Components are named by their inputs, and can be shared.
mkdir -p "$folder/cache/machined" "$cache_root"/{components,tools}
ln -sfn "$cache_root"/{components,tools} "$folder/cache/machined/"
XDG_CACHE_HOME=$folder/cache RELEASE_KEYS=$keys MACHINED_VERSION=$1 MACHINED_BINARY=$agent "$folder/source/image/build.sh"

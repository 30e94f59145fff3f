#!/bin/bash
# earlier-agent.sh: prints the path of the previous release's agent. It is built from this repository's history, once.
# machined-offsite, machinectl and the folder `source` are beside it. EARLIER_COMMIT selects another commit.
set -euo pipefail
repository=$(dirname "$(readlink -f "$0")")/..
. "$repository/image/lib.sh"
commit=${EARLIER_COMMIT:-8e6b4cd4}
folder=$cache_root/earlier-agent/$commit
if [ ! -x "$folder/machinectl" ]; then
    log "building the agent and machinectl of $commit, once: about 10 min"
    mkdir -p "$folder/source"
    git -C "$repository" archive "$commit" | tar -C "$folder/source" -xm
    (cd "$folder/source" && CARGO_TARGET_DIR=target cargo build --quiet --profile image -p machined -p machined-offsite -p machinectl)
    # machinectl comes last, because it marks the build as complete.
    mv "$folder"/source/target/image/{machined,machined-offsite,machinectl} "$folder/"
    rm -rf "$folder/source/target"
fi
echo "$folder/machined"

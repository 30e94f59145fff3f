#!/bin/bash
# earlier-agent.sh: prints the path of an agent that does not seal rollout records. It is built from this repository's history, once.
set -euo pipefail
repository=$(dirname "$(readlink -f "$0")")/..
. "$repository/image/lib.sh"
commit=8e6b4cd4
folder=$cache_root/earlier-agent/$commit
if [ ! -x "$folder/machined" ]; then
    log "building the agent of $commit, once: about 10 min"
    mkdir -p "$folder/source"
    git -C "$repository" archive $commit | tar -C "$folder/source" -xm
    (cd "$folder/source" && CARGO_TARGET_DIR=target cargo build --quiet --profile image -p machined -p machined-offsite -p machinectl --bin machined)
    mv "$folder/source/target/image/machined" "$folder/"
    rm -rf "$folder/source"
fi
echo "$folder/machined"

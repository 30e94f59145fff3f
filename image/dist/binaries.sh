#!/bin/bash
# binaries.sh: builds the programs as they are released, into target/release or, in a cross build, below target/cross. They name no folder of the machine that built them.
set -euo pipefail
cd "$(dirname "$(readlink -f "$0")")/../.."
# Use the environment of dist.sh. Otherwise `just bench` and `just dist` recompile each other's C dependencies.
. image/lib.sh
same_bytes
cargo fetch --quiet --locked --target "${arch[rust]}"

# The last that fits counts. A registry's folder is named for its address.
maps=("$PWD=." "$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$(rustc -vV | sed -n 's/^commit-hash: //p')")
for registry in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*; do maps+=("$registry=/crates"); done
CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${maps[*]/#/--remap-path-prefix=}")
export CARGO_ENCODED_RUSTFLAGS CFLAGS="${maps[*]/#/-ffile-prefix-map=}"
image/cargo.sh build --locked --release -p machined -p machined-offsite -p machinectl

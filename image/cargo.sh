#!/bin/bash
# cargo.sh ARGUMENT...: runs Cargo for the architecture that ARCH names. architecture.sh names the folder with the results.
#
# A cross build needs Rust's standard library for the architecture. Without rustup's, conda-forge's compiler and library are used.
set -euo pipefail
# shellcheck source=image/lib.sh
. "$(dirname "$(readlink -f "$0")")/lib.sh"
is_cross_build || exec cargo "$@"

# The newest version for which conda-forge has the libraries of both architectures.
CONDA_RUST=1.94.0
target=${arch[rust]}
if [ ! -d "$(rustc --print target-libdir --target "$target")" ]; then
    toolchain=$cache_root/tools/rust-$CONDA_RUST-$target
    if [ ! -d "$toolchain/lib/rustlib/$target" ]; then
        command -v micromamba >/dev/null || die "Rust's standard library for ${arch[name]} is missing: run rustup target add $target"
        log "installing Rust $CONDA_RUST for ${arch[name]} with micromamba"
        rm -rf "$toolchain"
        quietly micromamba create --yes --prefix "$toolchain" --override-channels --channel conda-forge \
            "rust=$CONDA_RUST" "rust-std-$target=$CONDA_RUST"
    fi
    # The rest of the toolchain's folder stays off the PATH, because it has another C compiler.
    export RUSTC=$toolchain/bin/rustc
fi
need_compiler
variable=${target//-/_}
export "CARGO_TARGET_${variable^^}_LINKER=${arch[triplet]}-gcc" "CC_$variable=${arch[triplet]}-gcc" "AR_$variable=${arch[triplet]}-ar"
# Build scripts are compiled for the host. A separate folder keeps another compiler from replacing those of the native build.
export CARGO_BUILD_TARGET=$target CARGO_TARGET_DIR=target/cross
export "CARGO_TARGET_$(tr a-z- A-Z_ <<<"${host_arch[rust]}")_LINKER=cc"
exec cargo "$@"

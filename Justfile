# The entry point for every task: people, the README and CI call the same recipes.

set shell := ["bash", "-euo", "pipefail", "-c"]

cache := env("XDG_CACHE_HOME", env("HOME") / ".cache") / "machined"
profile := "image"

# ARCH=arm64 or ARCH=x86-64 makes the `build` and `release` recipes build for that CPU architecture. A cross build has folders of its own.
cross := `[ -z "${ARCH:-}" ] || bash -c '. image/lib.sh; echo "$arch_suffix"' just`
cargo_output := `[ -z "${ARCH:-}" ] && echo target || bash -c '. image/lib.sh; echo "$cargo_output"' just`
bin := justfile_directory() / cargo_output / profile
current_image := cache / "current-image" + cross

# Test recipes build the whole workspace and select their tests with filters. Selecting packages would change the features of
# the dependencies, so Cargo would compile them again.
without_e2e := "--workspace --filterset 'not (package(qemu-tests) and kind(test))'"

# The settings with which the Terraform provider is released. Linters and tests use them too, and so share Go's build cache.
go_env := "CGO_ENABLED=0 GOFLAGS='-trimpath -buildvcs=false' GOTOOLCHAIN=$(cat image/components/go-version)"

# Programs that `.ci/tool` installs come last, so the host's own take precedence.
export PATH := env("PATH") + ":" + cache / "tools/bin"

# A backtrace would push a failed test's error out of the end of the log.
export RUST_LIB_BACKTRACE := "0"

# Property tests try the same inputs in every run, so a failure can be repeated. Set another number to try other inputs.
export PROPTEST_RNG_SEED := env("PROPTEST_RNG_SEED", "1")

[private]
default:
    @just --list --unsorted

# Creates a one-node cluster, and shows the node and its pods. MACHINE is vm or container; by default, a container unless KVM works.
[group('try')]
demo $MACHINE="auto": preflight setup
    @[[ $MACHINE =~ ^(auto|vm|container)$ ]] || { echo "demo: the argument must be vm or container, not '$MACHINE'" >&2; exit 2; }
    @.ci/phases.py image-inputs image $([ "$MACHINE" = container ] || echo qemu) demo-cluster -- "${MACHINE/vm/qemu}"

# Creates three control planes and a worker as containers, replaces a lost machine and recovers a lost quorum. ARGS go to `cluster create`.
[group('try')]
demo-ha *args: native image qemu
    @.ci/setup containers
    image/programs.sh image/demo-ha.sh "{{ cache }}/current-image" {{ quote(bin) }}/machinectl {{ args }}

[private]
preflight: native
    @.ci/preflight native demo

[private]
native:
    @[ -z "{{ cross }}" ] || { echo "this recipe runs programs on this host: unset ARCH. To test the arm64 image, run: just e2e arm64" >&2; exit 2; }

# Each of the two builds leaves cores idle while it links or downloads, so they run together if 10 GB of memory are available.
[private]
image-inputs: setup
    @printf '%s\n' binaries components-and-base | xargs -n 1 -P "$(awk '/^MemAvailable:/ { print ($2 > 1e7 ? 2 : 1) }' /proc/meminfo)" just

[private]
components-and-base: setup
    INPUTS_ONLY=1 image/build.sh

[private]
demo-cluster backend:
    @.ci/setup containers
    image/programs.sh image/demo.sh "{{ cache }}/current-image" target/{{ profile }}/machinectl {{ quote(backend) }}

# Everything that needs no VM. Run it before each commit.
[group('test')]
check: native setup
    @.ci/phases.py lint rooms test-binaries binaries unit provider-tests adapters components

# `check`, `check-arm64`, and the default tests on container machines and booted machines. CI runs this.
[group('test')]
test: native setup
    @.ci/phases.py lint rooms check-arm64 test-binaries binaries unit provider-tests adapters components test-images containers bios booted

# Runs an end-to-end suite, or one test of it, and records the result. Without arguments, lists the suites and their results.
[group('test')]
[positional-arguments]
e2e *SUITE_AND_TEST: native setup
    @.ci/e2e.py "$@"

# Checks formatting and lints: Rust, shell, Python and Go.
[group('parts of check')]
lint:
    @.ci/setup lint
    {{ go_env }} .ci/lint_scripts.py
    python3 -B -m unittest discover --start-directory .ci/tests
    cargo fmt --all --check
    python3 -B .ci/long_strings.py
    cargo clippy --workspace --all-targets --quiet -- -D warnings

# Checks which crates and modules may depend on each other.
[group('parts of check')]
rooms:
    .ci/rooms

# Runs the tests that need no other programs.
[group('parts of check')]
unit: nextest
    cargo nextest run {{ without_e2e }}
    # Doc tests run only if there are any, because cargo needs a minute to find none.
    ! grep -rqE --include='*.rs' '^ *//[/!] ```' agent machined-proto || cargo test --workspace --doc --quiet

# Tests the Terraform provider without machines.
[group('parts of check')]
provider-tests:
    @.ci/tool go >/dev/null
    @.ci/tool tofu >/dev/null || echo "skipping the provider's tests that need OpenTofu" >&2
    TOFU=$(command -v tofu || true) {{ go_env }} go -C agent/terraform-provider test -count=1 ./...

# Tests the agent's adapters against real programs: systemd, etcd, kube-apiserver and kubectl.
[group('parts of check')]
adapters: nextest prometheus secrets-tools helm
    image/programs.sh cargo nextest run {{ without_e2e }} --profile adapters

# Tests the image build with an official Kubernetes archive.
[group('parts of check')]
components: (run-suite "components" "components")

# Runs the planner's cluster simulation for COUNT schedules. SIM_SEED replays one schedule, and SIM_FIRST sets the first.
[group('more checks')]
sim count="100000": nextest
    SIM_COUNT={{ count }} cargo nextest run -p machine-plan --test sim --no-capture

# Fuzzes the config parser, starting from the test documents and the inputs that earlier runs found. Needs a nightly compiler.
[group('more checks')]
fuzz seconds="300" seed="1":
    cargo fuzz --version >/dev/null 2>&1 || cargo install --quiet --locked cargo-fuzz@0.13.2 </dev/null
    # The fuzzer is a separate workspace, and has to test the dependency versions that the agent uses.
    cp Cargo.lock agent/config/fuzz/
    mkdir -p target/fuzz-corpus
    find agent/config/tests/documents -name '*.yaml' -exec cp --parents -t target/fuzz-corpus {} +
    cargo +nightly fuzz run --fuzz-dir agent/config/fuzz --target-dir target/fuzz read target/fuzz-corpus -- \
        -max_len=65536 -max_total_time={{ seconds }} -seed={{ seed }} -timeout=20

# Checks the dependencies' licenses, sources and bans against deny.toml.
[group('more checks')]
deny:
    cargo deny --version >/dev/null 2>&1 || cargo install --quiet --locked cargo-deny </dev/null
    cargo deny --offline --all-features check bans licenses sources

# Checks that the agent and machinectl compile for arm64. Needs rustup's target, or micromamba.
[group('more checks')]
check-arm64: setup
    @if command -v micromamba >/dev/null || [ -d "$(rustc --print target-libdir --target aarch64-unknown-linux-gnu)" ]; then \
        ARCH=arm64 image/cargo.sh check --quiet -p machined -p machined-offsite -p machinectl; \
    else echo "skipping the arm64 check; to enable it, run: rustup target add aarch64-unknown-linux-gnu" >&2; fi

# Checks that machinectl compiles for macOS on Apple silicon. Nothing is linked or run.
[group('more checks')]
macos: setup
    .ci/check-macos

# Lists the packages of a built image for which Debian has a newer version. Fails if one is a security update.
[group('more checks')]
outdated image=current_image:
    @image/outdated.sh {{ quote(image) }}

# Measures speed and size beside kubeadm. Parts: ready boot encryption upgrade tunnel containers configs gitops pools login join minor learner load endpoint balancer agents terraform look rollout batches diagnostics secrets sizes.
[group('more checks')]
bench *parts: native release
    .ci/results.py bench {{ quote(parts) }} image/bench.sh target/release/machined target/release/machinectl {{ parts }}

# Builds the agent and machinectl for tests and local clusters, in target/image.
[group('build')]
binaries: setup
    image/cargo.sh build --profile {{ profile }} -p machined -p machined-offsite -p machinectl

# Builds the node image, and links the matching kubectl beside machinectl.
[group('build')]
image: binaries
    image=$(MACHINED_BINARY={{ quote(bin) }}/machined image/build.sh); ln -sfn "$image" "{{ current_image }}"
    [ -n "{{ cross }}" ] || ln -sfn "$(image/kubernetes.sh)/kubectl" target/{{ profile }}/kubectl

# Builds the installer images: medium.iso for USB sticks and drives, medium.efi for PXE and HTTP boot.
[group('build')]
media: image
    @ls -l "$(image/media.sh "{{ current_image }}")"/*

# Builds a system extension from a recipe directory, or one in image/extensions, for a release's kit or the built image.
[group('build')]
extension recipe kit=(current_image / "kit") folder=("target/extensions" + cross): setup
    image/extension.sh {{ quote(recipe) }} {{ quote(kit) }} {{ quote(folder) }}

# Builds the Terraform provider as a filesystem mirror in target/provider.
[group('build')]
provider: native binaries
    @.ci/tool go >/dev/null
    rm -rf target/provider
    agent/terraform-provider/package.sh target/{{ profile }}/machinectl target/provider

# Writes machinectl's man pages to target/man.
[group('build')]
man: setup
    cargo run --quiet -p machinectl -- man target/man

# Builds the manual as a searchable site in target/site. Fails if a link is broken.
[group('build')]
docs: setup
    @.ci/tool mkdocs mermaid >/dev/null
    PYTHONDONTWRITEBYTECODE=1 NO_MKDOCS_2_WARNING=1 mkdocs build
    cp "{{ cache }}/tools/mermaid.min.js" target/site/assets/
    @echo "To read it: python3 -m http.server --bind 127.0.0.1 --directory target/site"

# Rewrites the generated files: protobuf code, golden files and reference pages.
[group('build')]
regenerate: nextest
    UPDATE=1 cargo nextest run {{ without_e2e }}
    @.ci/tool go >/dev/null
    UPDATE_DOCS=1 {{ go_env }} go -C agent/terraform-provider test -count=1 ./internal/provider -run Reference

# Builds and signs all files of a release, in target/dist.
[group('release')]
dist: setup
    image/dist/dist.sh target/dist{{ cross }}

# Builds target/dist's commit again from empty caches, and compares the files. An hour on two cores.
[group('release')]
dist-again: setup
    image/dist/again.sh target/dist{{ cross }}

# Builds the optimised, stripped binaries of a release.
[group('release')]
release: setup
    image/dist/binaries.sh
    ls -l {{ cargo_output }}/release/{machined,machined-offsite,machinectl}

# Builds the signed file that `machinectl upgrade` installs, with this version number.
[group('release')]
release-file version: binaries
    MACHINED_BINARY={{ quote(bin) }}/machined MACHINED_VERSION={{ version }} image/release.sh "target/release-file/machined-{{ version }}{{ cross }}.release"

# Packages machinectl as a .deb and a .tar.gz in target/package. It is named machinedctl there, because systemd has a machinectl.
[group('release')]
package: binaries
    agent/machinectl/dist/package.sh {{ quote(bin) }}/machinectl target/package

# Packs the node image into one file, for `machinectl cluster create --image` on other workstations.
[group('release')]
archive: image
    mkdir -p target/package
    image/dist/archive.sh "{{ current_image }}" target/package/machined-image{{ cross }}.tar.gz
    sha256sum target/package/machined-image{{ cross }}.tar.gz

# Installs the packages that building needs.
[group('install')]
setup:
    @.ci/setup

# Installs the programs that tests need.
[group('install')]
nextest: native
    @.ci/setup tests

# Installs QEMU, UEFI firmware and swtpm.
[group('install')]
qemu:
    @bash -c '. image/lib.sh; need_qemu' qemu

# The end-to-end suites. `just e2e` lists every recipe named e2e-*, and reads its comment as: what it tests | needs | duration.

# clusters of containers that form, split, reset and upgrade, diagnostics, and a short soak test; part of `test` | root | 30 min
[private]
e2e-containers filter="": image default-releases secrets-tools (run-suite "containers" filter)

# container machines: reboots and rollouts under requests, `apply`, charts, backups, CA rotation, sixteen months, registries, and MetalLB | root, Go | several hours
[private]
e2e-containers-long filter="": image secrets-tools helm && (run-suite "containers-long" filter "--no-capture" (cache / "current-image") (justfile_directory() / "target/releases-containers"))
    @.ci/tool docker-registry >/dev/null
    @bash -c '. image/lib.sh; need_packages slirp4netns; command -v busybox >/dev/null || need_packages busybox' containers-long
    just addon-for {{ quote(filter) }} flux; just addon-for {{ quote(filter) }} metallb
    @filter={{ quote(filter) }}; [[ ${filter:-conformance} != *conformance* ]] || just conformance-suite-for ""
    FAULTY="damaged kubelet-crashes" MACHINED_BINARY={{ quote(bin) }}/machined qemu-tests/releases.sh target/releases-containers 0.0.1 0.0.2

# first boot to Ready, ISO install, upgrade and rollback; part of `test` | QEMU | 30 min
[private]
e2e-booted filter="": test-images (run-suite "stories" filter)

# faults, joining workers, volumes, RAID1, encryption, CA rotation, add-ons, reset, reinstall, a rollout, 30 conformance tests | QEMU | several hours
[private]
e2e-booted-long filter="": (conformance-suite-for filter) (addons-for filter) secrets-tools media qemu (test-releases "0.0.1 0.0.2") && (run-suite "stories-long" filter)
    @.ci/tool docker-registry >/dev/null
    @.ci/setup storage

# three control planes and a worker: lost machines, and reboots and an upgrade under requests | QEMU, 18 GB of RAM | 3 h
[private]
e2e-ha filter="": test-images (run-suite "stories-ha" filter)

# the manual's Cilium recipe, on two nodes in different subnets | root, QEMU, 10 GB of RAM | 2 h
[private]
e2e-addons filter="": image qemu helm && (run-suite "addons" filter "--no-capture")
    @.ci/tool docker-registry >/dev/null
    image/peer/cluster-addons.sh build busybox cilium

# PostgreSQL on three container machines, through a power cut, upgrades and a CA rotation | root, Go | 45 min
[private]
e2e-database $FILTER="": binaries helm
    @.ci/tool docker-registry >/dev/null
    @bash -c '. image/lib.sh; need_packages postgresql-client slirp4netns' database
    image/peer/cluster-addons.sh build cloudnative-pg metallb metrics-server
    MACHINED_BINARY=target/{{ profile }}/machined MACHINED_VERSION=0.0.1 OLDER_KUBERNETES=1.36 \
        image/release.sh target/releases-database/0.0.1.release
    image=$(MACHINED_BINARY=target/{{ profile }}/machined KUBERNETES_MINOR=1.36 image/build.sh); \
        just run-suite database "${FILTER:-database}" --no-capture "$image" "$PWD/target/releases-database"

# random operations and faults on five container machines, with invariants | root | MINUTES, and up to 20 min more
[private]
e2e-soak $SOAK_SEED="1" $SOAK_MINUTES="20": image
    @[[ $SOAK_SEED =~ ^[0-9]{1,18}$ && $SOAK_MINUTES =~ ^[1-9][0-9]{0,4}$ ]] || { echo "usage: just e2e soak SEED MINUTES, with two numbers" >&2; exit 2; }
    FAULTY=none MACHINED_BINARY={{ quote(bin) }}/machined qemu-tests/releases.sh target/releases-soak 0.0.1 0.0.2 0.0.3
    just run-suite soak soak --no-capture {{ quote(current_image) }} "$PWD/target/releases-soak"

# bypasses one safeguard for each of the soak test's invariants, which must then fail | root | 8 min
[private]
e2e-soak-invariants: image (run-suite "soak-invariants" "soak" "--no-capture")

# a control plane on an encrypted mirror and a worker, from the previous release: rollout, rollback, and both clients | QEMU, the Git history | 1 h
[private]
e2e-previous-release $EARLIER_COMMIT=env("EARLIER_COMMIT", "6031845d"): binaries qemu helm
    MACHINED_BINARY={{ quote(bin) }}/machined MACHINED_VERSION=0.0.2 image/release.sh target/releases-current/0.0.2.release
    image=$(qemu-tests/earlier-image.sh 0.0.1); agent=$(qemu-tests/earlier-agent.sh); \
        PREVIOUS_MACHINECTL="${agent%/*}/machinectl" CURRENT_MACHINECTL={{ quote(bin) }}/machinectl \
        just run-suite previous-release previous_release --no-capture "$image" "$PWD/target/releases-current"

# a revision from Git, while one control plane runs the previous release | root, QEMU, the Git history | 15 min after its builds
[private]
e2e-previous-gitops $EARLIER_COMMIT=env("EARLIER_COMMIT", "6031845d"): image qemu
    image=$(qemu-tests/earlier-image.sh 0.0.1); PREVIOUS_IMAGE=$image just run-suite previous-gitops previous_release_gitops --no-capture

# a rollout to three control planes, from a release that does not seal rollout records | QEMU, 14 GB of RAM, the Git history | an estimated 3 h
[private]
e2e-previous-rollout $EARLIER_COMMIT="8e6b4cd4": binaries qemu
    MACHINED_BINARY={{ quote(bin) }}/machined MACHINED_VERSION=0.0.2 image/release.sh target/releases-current/0.0.2.release
    image=$(qemu-tests/earlier-image.sh 0.0.1); agent=$(qemu-tests/earlier-agent.sh); PREVIOUS_MACHINECTL="${agent%/*}/machinectl" \
        just run-suite previous-rollout previous_release_rollout --no-capture "$image" "$PWD/target/releases-current"

# an encrypted mirror from the first release with mirrors: upgrade and rollback | QEMU, the Git history | 1 h
[private]
e2e-previous-disks: test-images
    export EARLIER_COMMIT=b68e271b; image=$(qemu-tests/earlier-image.sh 0.0.0); just run-suite previous-disks "" --no-capture "$image"

# takes over clusters that kubeadm has created, with workloads, power cuts, kills, refusals and an undo | root, Go | 90 min
[private]
e2e-takeover $FILTER="" $MACHINED_BINARY=(bin / "machined"): image
    @.ci/tool docker-registry >/dev/null
    image/peer/addons.sh
    [[ $FILTER == *talos* ]] || just run-suite takeover "$FILTER" --no-capture
    # The cluster with Talos' settings starts from older versions, and is upgraded afterwards.
    if [[ ${FILTER:-talos} == *talos* ]]; then \
        image=$(OLDER_KUBERNETES=1.36 OLDER_ETCD=3.6 image/build.sh); export KUBERNETES_MINOR=1.36 ETCD_MINOR=3.6; \
        old=$(image/build.sh); MACHINED_OLD_IMAGE=$old just run-suite takeover-older "$FILTER" --no-capture "$image"; fi

# the Terraform provider from its archive: a cluster's life, faults, and a VM with a seed | root, QEMU, OpenTofu or micromamba | 20 min
[private]
e2e-terraform $FILTER="": provider secrets-tools image
    @.ci/tool tofu >/dev/null
    @bash -c '. image/lib.sh; need_packages unzip' terraform
    @[ "$FILTER" = terraform ] || just qemu
    PROVIDER_MIRROR="$PWD/target/provider" just run-suite terraform "$FILTER" --no-capture

# metadata of five clouds against mocks; the filters `cloud_init` and `daemon` boot no VM | root, QEMU, Go | 25 min
[private]
e2e-clouds $FILTER="": image
    @.ci/tool ec2-metadata-mock >/dev/null
    @bash -c '. image/lib.sh; need_packages xorriso; command -v busybox >/dev/null || need_packages busybox' clouds
    @[[ $FILTER == cloud_init* || $FILTER == daemon* ]] || just qemu
    root=$(image/peer/cloud-init.sh); CLOUD_INIT_ROOT=$root just run-suite clouds "$FILTER"

# the arm64 image: install, extensions, upgrade, rollback, a mirror, and a mixed cluster | root, QEMU, Linux 6.7 | 2 h
[private]
e2e-arm64 $FILTER="": test-images
    ARCH=arm64 just media qemu
    export ARCH=arm64; MACHINED_BINARY=$(just --evaluate bin)/machined; export MACHINED_BINARY; \
        FAULTY=no-usr qemu-tests/releases.sh target/releases-arm64 0.0.1; \
        qemu-tests/extensions.sh target/test-extensions-arm64 lvm multipath gvisor
    image/extension.sh lvm "{{ current_image }}/kit" target/test-extensions/current >/dev/null
    export ARM64_IMAGE="{{ current_image }}-arm64" ARM64_RELEASES="$PWD/target/releases-arm64" \
        ARM64_EXTENSIONS="$PWD/target/test-extensions-arm64" MACHINED_EXTENSIONS="$PWD/target/test-extensions"; \
        just run-suite arm64 "$FILTER"

# the 30 conformance tests of booted-long, with an arm64 worker | root, QEMU, Linux 6.7 | 2 h
[private]
e2e-arm64-conformance: (conformance-suite-for "") image qemu
    @.ci/tool docker-registry >/dev/null
    ARCH=arm64 just image qemu
    ARCH=arm64 image/components.sh conformance >/dev/null
    ARM64_IMAGE="{{ current_image }}-arm64" just run-suite stories-long long_conformance

# HTTP boot, install and upgrade with Secure Boot | QEMU | 25 min
[private]
e2e-secure-boot: binaries qemu nextest
    .ci/tool virt-firmware >/dev/null
    MACHINED_BINARY={{ quote(bin) }}/machined image/peer/signed.sh "{{ cache }}/secure-boot" bash -c \
        'qemu-tests/releases.sh "$0" 0.0.1 && just run-suite stories-secure "" "" "$MACHINED_IMAGE" "$0"' "$PWD/target/releases-signed"

# a GPU, LVM and gVisor through reboots and an upgrade, an extension that crashes the kernel, and rollouts of an extension | QEMU | an estimated 2 h
[private]
e2e-extensions filter="": image qemu
    MACHINED_BINARY={{ quote(bin) }}/machined qemu-tests/extensions.sh target/test-extensions virtual-gpu lvm gvisor qemu-tests/extensions/{crash,marker-1}
    image/extension.sh qemu-tests/extensions/marker-2 "{{ current_image }}/kit" target/test-extensions/newer >/dev/null
    MACHINED_EXTENSIONS="$PWD/target/test-extensions" just run-suite extensions {{ quote(filter) }}

# ZFS through an upgrade and a rollback, and the drivers of real GPUs, with Secure Boot | root, QEMU | 75 min
[private]
e2e-extensions-secure $FILTER="": binaries qemu nextest
    .ci/tool virt-firmware >/dev/null
    MACHINED_BINARY={{ quote(bin) }}/machined MACHINED_EXTENSIONS="$PWD/target/test-extensions-signed" image/peer/signed.sh "{{ cache }}/secure-boot" bash -c \
        'qemu-tests/extensions.sh "$MACHINED_EXTENSIONS" zfs nvidia amd-gpu intel-gpu multipath && just run-suite extensions-secure "$FILTER" "" "$MACHINED_IMAGE"'

# NVIDIA's device plugin chart and container runtime, with the manual's values and no GPU | root, Go | seconds
[private]
e2e-nvidia:
    qemu-tests/nvidia/run.sh target/test-nvidia

# boots every disk and installer image of a release | QEMU, `just dist` first | 1 h
[private]
e2e-dist *filter: qemu nextest
    rm -rf target/dist-unpacked && mkdir target/dist-unpacked
    for file in target/dist/machined{-*-x86_64-image,ctl-*}.tar.gz; do tar -C target/dist-unpacked -xf "$file"; done
    MACHINED_DIST="$PWD/target/dist" MACHINED_IMAGE="$PWD/target/dist-unpacked" MACHINECTL="$PWD/target/dist-unpacked/bin/machinedctl" \
        STORY_LOGS="{{ cache }}/stories" image/programs.sh cargo nextest run --workspace --profile stories-dist {{ filter }}

# uploads etcd backups to a real S3 server | Go | minutes
[private]
e2e-s3: nextest
    .ci/tool versitygw >/dev/null
    cargo nextest run {{ without_e2e }} --profile storage

# RUNS joins of three control planes under random kills and power cuts; NETNS_SEED sets the first seed | root | 1 min a run, 100 runs
[private]
e2e-kills $RUNS="100" $NETNS_SEED=env("NETNS_SEED", `date +%s`): image
    @[[ $RUNS =~ ^[1-9][0-9]{0,5}$ ]] || { echo "e2e kills: the number of runs must be from 1 to 999999, not '$RUNS'" >&2; exit 2; }
    @[[ $NETNS_SEED =~ ^(0|[1-9][0-9]{0,17})$ ]] || { echo "e2e kills: NETNS_SEED must be a number of at most 18 digits, not '$NETNS_SEED'" >&2; exit 2; }
    # Batches of 25 runs keep each test well below an hour.
    for ((left = RUNS; left > 0; left -= 25, NETNS_SEED += 25)); do NETNS_RUNS=$((left < 25 ? left : 25)) just run-suite kills "" --no-capture; done

# adapters, containers and one booted machine on each older Kubernetes minor version | root, QEMU | 45 min a version
[private]
e2e-minors *minors="1.36 1.35":
    for minor in {{ minors }}; do KUBERNETES_MINOR=$minor just adapters components containers-minor stories-minor; done

# rollouts from Kubernetes 1.35 and etcd 3.6 to the newest, on one or two container machines and booted machines | root, QEMU | 2 to 3 h
[private]
e2e-crossing $FILTER="": secrets-tools
    [[ $FILTER == minors ]] || just run-suite-from-1-35 crossing "$FILTER"
    [[ ${FILTER:-minors} != minors ]] || just qemu run-suite-from-1-35 stories-crossing

# the same in one rollout to five container machines, under requests; a stage's name runs the whole test | root | an estimated 30 min
[private]
e2e-crossing-ha filter="": (run-suite-from-1-35 "crossing-ha" "crossing")

# only the Kubernetes upgrade of crossing-ha | root | an estimated 20 min
[private]
e2e-raising-ha filter="": binaries
    image=$(MACHINED_BINARY=target/{{ profile }}/machined MACHINED_VERSION=0.0.1 OLDER_KUBERNETES="1.36 1.35" OLDER_ETCD=3.6 image/build.sh); \
        just run-suite raising-ha crossing "" "$image"

# Kubernetes' conformance tests that have not passed on this image; FOCUS selects by name | root, QEMU, 10 GB of RAM | 3 h
[private]
e2e-conformance $FOCUS="": (conformance-suite-for "") image qemu
    @.ci/tool docker-registry >/dev/null
    CONFORMANCE_RESULTS="{{ cache }}/conformance" just run-suite conformance "" --no-capture

# all of Kubernetes' conformance tests in one run, on three container machines; FOCUS selects by name | root | 45 min
[private]
e2e-conformance-containers $FOCUS="": (conformance-suite-for "") image
    @.ci/tool docker-registry >/dev/null
    suite=$(image/components.sh conformance); image/peer/conformance.sh "$suite"
    # Each test is a process that first registers thousands of tests. With fewer garbage collections, that takes a third less CPU time.
    GOGC=400 CONFORMANCE_RESULTS="{{ cache }}/conformance" just run-suite conformance-containers conformance --no-capture

# A phase of `test`. It records no result, so that `test` leaves the checkout unchanged.
[private]
alias booted := e2e-booted

# A phase of `test`, which is skipped with the reasons on a host that cannot run container machines.
[private]
containers: image nextest
    @if {{ quote(bin) }}/machinectl cluster create requirements-check --backend container --dry-run --image {{ quote(current_image) }}; then \
        just e2e-containers; \
    else echo "skipping the tests on container machines" >&2; fi

# The suites' earlier names.
[private]
stories filter="": (e2e "booted" filter)
[private]
stories-long filter="": (e2e "booted-long" filter)
[private]
stories-ha filter="": (e2e "ha" filter)
[private]
stories-secure: (e2e "secure-boot")
[private]
stories-dist *filter: (e2e "dist" filter)
[private]
namespaces filter="": (e2e "containers" filter)
[private]
namespaces-long filter="": (e2e "containers-long" filter)
[private]
storage: (e2e "s3")
[private]
kills runs="" seed="": (e2e "kills" runs seed)
[private]
minors *minors: (e2e "minors" minors)
[private]
crossing: (e2e "crossing")
[private]
crossing-ha filter="": (e2e "crossing-ha" filter)
[private]
raising-ha filter="": (e2e "raising-ha" filter)
[private]
conformance filter="": (e2e "conformance" filter)

# Runs a nextest profile of qemu-tests. FILTER is a file in qemu-tests/tests, without ".rs", or a part of a test's name.
[private]
run-suite suite $FILTER="" options="" $MACHINED_IMAGE=(cache / "current-image") $MACHINED_RELEASES=(justfile_directory() / "target/releases"): binaries nextest
    @if [ -e "qemu-tests/tests/$FILTER.rs" ] || [ -e "qemu-tests/tests/$FILTER/main.rs" ]; then select=(--test "$FILTER"); else select=(${FILTER:+"$FILTER"}); fi; \
        export MACHINED={{ quote(bin) }}/machined MACHINECTL=${PREVIOUS_MACHINECTL:-{{ quote(bin) }}/machinectl}; \
        export STORY_LOGS="{{ cache }}/stories" MACHINED_SNAPSHOTS="${MACHINED_SNAPSHOTS-{{ cache }}/snapshots}"; \
        image/programs.sh cargo nextest run --workspace --filterset 'package(qemu-tests)' --profile {{ suite }} {{ options }} "${select[@]}"

# Runs a profile on an image with Kubernetes 1.35 and etcd 3.6, and a release that has the newest versions too.
[private]
run-suite-from-1-35 suite filter="": binaries
    MACHINED_BINARY=target/{{ profile }}/machined MACHINED_VERSION=0.0.1 OLDER_KUBERNETES="1.36 1.35" OLDER_ETCD=3.6 \
        image/release.sh target/releases-minors/0.0.1.release
    image=$(MACHINED_BINARY=target/{{ profile }}/machined KUBERNETES_MINOR=1.35 ETCD_MINOR=3.6 image/build.sh); \
        just run-suite {{ suite }} {{ quote(filter) }} "" "$image" "$PWD/target/releases-minors"

[private]
containers-minor: image default-releases secrets-tools (run-suite "containers-minor")

[private]
stories-minor: image qemu (run-suite "stories-minor")

# Compiles the tests without running them, so that a run's summary shows compiling and testing separately.
[private]
test-binaries: nextest
    cargo nextest run --no-run --workspace

[private]
test-images: media qemu default-releases

[private]
default-releases: (test-releases "0.0.1" "no-usr other-patch")

# Checks that the disk image and the installer image tell a machine with a legacy BIOS that UEFI is required.
[private]
bios: media qemu
    qemu-tests/bios.sh "{{ cache }}/current-image"

[private]
test-releases versions $FAULTY="": binaries
    MACHINED_BINARY=target/{{ profile }}/machined qemu-tests/releases.sh target/releases {{ versions }}

# Builds upstream's conformance suite if FILTER may select a test that runs it. Kubernetes is built with it, to share Go's cache.
[private]
conformance-suite-for $FILTER:
    @if [ ! -e "qemu-tests/tests/$FILTER.rs" ] || [[ $FILTER == *conformance ]]; then image/components.sh kubernetes conformance >/dev/null; fi

# Builds the real add-ons if FILTER may select the test that runs them.
[private]
addons-for $FILTER:
    @if [ ! -e "qemu-tests/tests/$FILTER.rs" ] || [ "$FILTER" = long_addons ]; then image/peer/addons.sh; fi

# Builds the cluster add-on NAME, unless FILTER selects only tests of containers-long that do not run it.
[private]
addon-for $FILTER $NAME:
    @if [ -z "$FILTER" ] || grep -rlE -- "&\[\"$NAME\"\]" qemu-tests/tests/container_long_* | xargs grep -H '^fn ' | grep -F -- "$FILTER" >/dev/null; then \
        image/peer/cluster-addons.sh build "$NAME"; fi

[private]
secrets-tools:
    @.ci/tool sops age >/dev/null

[private]
helm:
    @.ci/tool helm >/dev/null

[private]
prometheus:
    @.ci/tool prometheus >/dev/null

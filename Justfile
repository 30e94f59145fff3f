# The only task door: people, the README and CI call the same recipes.

set shell := ["bash", "-euo", "pipefail", "-c"]

cache := env("XDG_CACHE_HOME", env("HOME") / ".cache") / "machined"
profile := "image"

# Behind the machine's own: what `.ci/tool` provides where a program is missing.
export PATH := env("PATH") + ":" + cache / "tools/bin"

# A story's error is its last lines: a stack under it hides it, in a log that is cut most of all.
export RUST_LIB_BACKTRACE := "0"

# Lists the recipes.
default:
    @just --list --unsorted

# Boots a machine here, makes it a cluster and shows its node and pods.
demo: image qemu
    image/programs.sh image/demo.sh "{{ cache }}/current-image" target/{{ profile }}/machinectl

# Three control planes and a worker here; loses and replaces a machine, then the quorum. Half an hour to an hour where machines are emulated.
demo-ha *args: image qemu
    image/programs.sh image/demo-ha.sh "{{ cache }}/current-image" target/{{ profile }}/machinectl {{ args }}

# Everything that must hold: lints, rooms, pure tests, adapters, then stories, on machines made of namespaces and on booted ones.
test: lint rooms unit adapters namespaces stories

# What can be tested without a machine.
unit: nextest
    cargo nextest run --workspace --exclude qemu-tests
    cargo nextest run -p qemu-tests --lib --bins
    # Examples in comments, where there are any: only to look takes a minute.
    ! grep -rqE --include='*.rs' '^ *//[/!] ```' agent machined-proto || cargo test --workspace --exclude qemu-tests --doc --quiet

# The agent's adapters against real programs: systemd, etcd, an API server, kubectl.
adapters: nextest prometheus
    # The same packages as `unit` has: others would compile it all once more.
    image/programs.sh cargo nextest run --workspace --exclude qemu-tests --profile adapters

# What sends copies of etcd's data away, against a server that speaks S3.
storage: nextest
    .ci/tool versitygw >/dev/null
    cargo nextest run -p machined-offsite --profile storage

# The simulated cluster around the planner, for so many schedules. SIM_SEED replays one, SIM_FIRST begins there.
sim count="100000": nextest
    SIM_COUNT={{ count }} cargo nextest run -p machine-plan --test sim --no-capture

# Stories on machines made of namespaces: real control planes at this machine's own speed. Needs root.
namespaces: (spaces "namespaces")

# The longer ones: another key for Kubernetes Secrets on three control planes, a lost cluster that comes back from a copy, joins under kills, rollouts, and the conformance tests that need no pod.
namespaces-long: suite (spaces "namespaces-long")

[private]
spaces profiles: binaries nextest
    MACHINED="$PWD/target/{{ profile }}/machined" MACHINECTL="$PWD/target/{{ profile }}/machinectl" \
        STORY_LOGS="{{ cache }}/stories" image/programs.sh cargo nextest run -p qemu-tests --profile {{ profiles }}

# So many joins of three control planes under random kills and power cuts, a minute each. NETNS_SEED begins with one.
kills runs="100": binaries nextest
    MACHINED="$PWD/target/{{ profile }}/machined" MACHINECTL="$PWD/target/{{ profile }}/machinectl" NETNS_RUNS={{ runs }} \
        STORY_LOGS="{{ cache }}/stories" image/programs.sh cargo nextest run -p qemu-tests --profile kills --no-capture

# Stories on booted machines. Logs of a failed one stay where it says.
stories: (releases "0.0.1") (booted "stories")

# The longer ones: a machine through hard times, a server from a stick to Ready, workers that join, one of them by kubeadm, reset, renewal, a rollout and thirty conformance tests. More than an hour where machines are emulated.
stories-long: suite registry storage-servers (releases "0.0.1 0.0.2") (booted "stories-long")

# The story of a server whose firmware starts only what is signed: it has its first system from the network, and goes over to another.
# Both are signed by a key that is made for it.
stories-secure: binaries qemu nextest
    .ci/tool virt-firmware >/dev/null
    MACHINED_BINARY="$PWD/target/{{ profile }}/machined" MACHINECTL="$PWD/target/{{ profile }}/machinectl" \
        MACHINED_RELEASES="$PWD/target/releases-signed" STORY_LOGS="{{ cache }}/stories" \
        image/peer/signed.sh "{{ cache }}/secure-boot" bash -c 'qemu-tests/releases.sh "$MACHINED_RELEASES" 0.0.1 && exec "$@"' -- \
        image/programs.sh cargo nextest run -p qemu-tests --profile stories-secure

# Two stories of three control planes and a worker: losses and an upgrade. Emulated, the upgrade alone takes about two hours.
stories-ha: (releases "0.0.1") (booted "stories-ha")

# Kubernetes' conformance tests on two booted machines: those that have not passed on this image yet, and of them those whose name has one of the words of FOCUS, as in 'DNS|Subpath'.
conformance $FOCUS="": suite registry image qemu nextest
    MACHINED_IMAGE="{{ cache }}/current-image" MACHINED="$PWD/target/{{ profile }}/machined" MACHINECTL="$PWD/target/{{ profile }}/machinectl" \
        STORY_LOGS="{{ cache }}/stories" CONFORMANCE_RESULTS="{{ cache }}/conformance" \
        image/programs.sh cargo nextest run -p qemu-tests --profile conformance --no-capture

# The minors before the newest that are supported, on real parts: adapters, machines made of namespaces, and a booted one.
minors *minors="1.36 1.35":
    for minor in {{ minors }}; do KUBERNETES_MINOR=$minor just adapters namespaces stories-minor; done

# Rollouts from Kubernetes 1.35 and etcd 3.6 to the newest: of clusters made of namespaces, and of a booted machine. An hour and a half once those are built.
crossing: && (booted-older "stories-crossing")
    OLDER_KUBERNETES="1.36 1.35" OLDER_ETCD=3.6 just spaces namespaces-minors

# The same for three booted control planes and a worker, under requests. Emulated, more than three hours.
crossing-ha: (booted-older "stories-crossing-ha")

# Its last part alone: four machines begin on the release with Kubernetes 1.35, and are raised under requests. Emulated, two hours.
raising-ha: binaries qemu nextest
    MACHINED_IMAGE="$(MACHINED_BINARY=target/{{ profile }}/machined MACHINED_VERSION=0.0.1 OLDER_KUBERNETES="1.36 1.35" OLDER_ETCD=3.6 image/build.sh)" \
        MACHINECTL="$PWD/target/{{ profile }}/machinectl" \
        STORY_LOGS="{{ cache }}/stories" image/programs.sh cargo nextest run -p qemu-tests --profile stories-raising-ha

[private]
booted-older stories: binaries qemu nextest
    MACHINED_BINARY=target/{{ profile }}/machined MACHINED_VERSION=0.0.1 OLDER_KUBERNETES="1.36 1.35" OLDER_ETCD=3.6 \
        image/release.sh target/releases-minors/0.0.1.release
    MACHINED_IMAGE="$(MACHINED_BINARY=target/{{ profile }}/machined KUBERNETES_MINOR=1.35 ETCD_MINOR=3.6 image/build.sh)" \
        MACHINED_RELEASES="$PWD/target/releases-minors" MACHINECTL="$PWD/target/{{ profile }}/machinectl" \
        STORY_LOGS="{{ cache }}/stories" image/programs.sh cargo nextest run -p qemu-tests --profile {{ stories }}

[private]
stories-minor: (booted "stories-minor")

[private]
releases versions: binaries
    MACHINED_BINARY=target/{{ profile }}/machined qemu-tests/releases.sh target/releases {{ versions }}

[private]
booted stories: media qemu nextest
    MACHINED_IMAGE="{{ cache }}/current-image" MACHINED_RELEASES="$PWD/target/releases" MACHINECTL="$PWD/target/{{ profile }}/machinectl" \
        STORY_LOGS="{{ cache }}/stories" image/programs.sh cargo nextest run -p qemu-tests --profile {{ stories }}

# Our figures against our peers', as one table; some minutes to half an hour. Parts: ready boot join learner load endpoint balancer agents look secrets sizes.
bench *parts: release
    image/bench.sh target/release/machined target/release/machinectl {{ parts }}

# Format and lints.
lint: setup
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --quiet -- -D warnings

# Who may depend on whom.
rooms:
    .ci/rooms

# What may be built in: licenses, sources and bans of deny.toml. Asks no network but to install itself.
deny:
    cargo deny --version >/dev/null 2>&1 || cargo install --quiet --locked cargo-deny </dev/null
    cargo deny --offline --all-features check bans licenses sources

# Any bytes as a document, for some seconds, beginning with the corpus. Needs a nightly compiler.
fuzz seconds="300":
    cargo fuzz --version >/dev/null 2>&1 || cargo install --quiet --locked cargo-fuzz </dev/null
    mkdir -p target/fuzz-corpus
    find agent/config/tests/documents -name '*.yaml' -exec cp -t target/fuzz-corpus {} +
    cargo +nightly fuzz run --fuzz-dir agent/config/fuzz --target-dir target/fuzz read target/fuzz-corpus -- \
        -max_len=65536 -max_total_time={{ seconds }} -timeout=20

# The manual pages of machinectl, in target/man.
man: setup
    cargo run --quiet -p machinectl -- man target/man

# machinectl for workstations, as a .deb and a .tar.gz in target/package. It is called machinedctl there: systemd has a machinectl.
package: binaries
    agent/machinectl/dist/package.sh target/{{ profile }}/machinectl target/package

# The binaries as images for tests and local clusters carry them.
binaries: setup
    cargo build --profile {{ profile }} -p machined -p machined-offsite -p machinectl

# The node image, and beside machinectl the kubectl that goes with it.
image: binaries
    ln -sfn "$(MACHINED_BINARY=target/{{ profile }}/machined image/build.sh)" "{{ cache }}/current-image"
    ln -sfn "$(image/kubernetes.sh)/kubectl" target/{{ profile }}/kubectl

# The node image as one file, and its digest: for `machinectl cluster create --image` on other workstations.
archive: image
    mkdir -p target/package
    image/dist/archive.sh "{{ cache }}/current-image" target/package/machined-image.tar.gz
    sha256sum target/package/machined-image.tar.gz

# A release of this version as one signed file, by which installed machines go over to it: `machinectl upgrade` takes it.
release-file version: binaries
    MACHINED_BINARY=target/{{ profile }}/machined MACHINED_VERSION={{ version }} image/release.sh "target/release-file/machined-{{ version }}.release"

# All that people download of this version, signed, in target/dist.
dist: setup
    image/dist/dist.sh target/dist

# Builds target/dist's commit once more, elsewhere and from empty caches, and compares: an hour on two processors.
dist-again: setup
    image/dist/again.sh target/dist

# Starts a machine from each file of target/dist, and has a hypervisor freeze it and shut it down. An hour where machines are emulated.
stories-dist *filter: qemu nextest
    rm -rf target/dist-unpacked && mkdir target/dist-unpacked
    for file in target/dist/machined{-*-image,ctl-*}.tar.gz; do tar -C target/dist-unpacked -xf "$file"; done
    MACHINED_DIST="$PWD/target/dist" MACHINED_IMAGE="$PWD/target/dist-unpacked" MACHINECTL="$PWD/target/dist-unpacked/bin/machinedctl" \
        STORY_LOGS="{{ cache }}/stories" image/programs.sh cargo nextest run -p qemu-tests --profile stories-dist {{ filter }}

# What servers start from to get onto their disks: medium.iso for sticks and drives, medium.efi for PXE and HTTP boot.
media: image
    @ls -l "$(image/media.sh "{{ cache }}/current-image")"/*

# What boots images here; installs it where it is missing.
qemu:
    @bash -c '. image/lib.sh; need_qemu' qemu

# The binaries as released, stripped.
release: setup
    image/dist/binaries.sh
    ls -l target/release/machined target/release/machined-offsite target/release/machinectl

# What the recipes need beyond Debian 12, Rust and root.
setup:
    @.ci/setup

[private]
prometheus:
    @.ci/tool prometheus >/dev/null

[private]
registry:
    @.ci/tool docker-registry >/dev/null

# Kubernetes with it, so that one compiler's cache serves both.
[private]
suite:
    @image/components.sh kubernetes conformance >/dev/null

[private]
storage-servers:
    @.ci/setup storage

# And what only tests need.
nextest:
    @.ci/setup tests

# Writes generated files again: protobuf code, goldens, references.
regenerate: nextest
    UPDATE=1 cargo nextest run --workspace --exclude qemu-tests

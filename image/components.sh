#!/bin/bash
# components.sh NAME...: builds programs from upstream's Go modules and prints the folder of each: kubernetes etcd etcd-3.6 containerd
# runc coredns cni conformance. What is built and in which version stands in components/NAME/go.mod; KUBERNETES_MINOR=1.36 takes 1.36.mod
# beside it. ARCH selects the CPU architecture. Results live outside the tree, under a key made of everything that went in; only what is missing is built.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
store=$cache_root/components$arch_suffix
mkdir -p "$store"
tools=$("$here/../.ci/tool" go)
PATH=$tools/bin:$PATH # a Go that is too old may be on it
export GOFLAGS=-modcacherw CGO_ENABLED=0 GOWORK=off GOOS=linux GOARCH=${arch[go]}
# Tests and releases use the same Go version, whichever one the host has: its standard library is part of every component.
GOTOOLCHAIN=$(cat "$here/components/go-version")
export GOTOOLCHAIN
goroot=$(go env GOROOT) || die "cannot download $GOTOOLCHAIN, the Go version in image/components/go-version: check GOPROXY and GOSUMDB"
PATH=$goroot/bin:$PATH # otherwise each build downloads Go again, into its own module cache
# Nobody reads what debuggers do, and the compiler collects its garbage late: both together save 40 % of its time.
export GOGC=800 GOMEMLIMIT=2GiB
flags=(-trimpath -buildvcs=false -gcflags=all=-dwarf=false) # the same bytes in whichever checkout

# of NAME: what is particular to it: the module file, the version of the module that it is named for, what is built
# (of several programs in one each has a link), a package whose tests are a program, tags and linker flags, which are upstream's own.
of() {
    modfile=go.mod what=(.) links=() suite='' tags='' stamps=() CGO_ENABLED=0
    case $1 in
    kubernetes)
        [ -z "${KUBERNETES_MINOR:-}" ] || [ "$KUBERNETES_MINOR" = "$(minor_of go.mod)" ] || modfile=$KUBERNETES_MINOR.mod
        [ -e "$here/components/kubernetes/$modfile" ] || die "unsupported KUBERNETES_MINOR=$KUBERNETES_MINOR: choose one of $(minors)"
        module=k8s.io/kubernetes tags=selinux,notest,grpcnotrace
        links=(kubelet kube-apiserver kube-controller-manager kube-scheduler kube-proxy)
        # kubectl and kubeadm are not in the image. They run on the build host only.
        is_cross_build || what+=(k8s.io/kubernetes/cmd/kubectl k8s.io/kubernetes/cmd/kubeadm)
        ;;
    etcd) module=go.etcd.io/etcd/server/v3 links=(etcdctl etcdutl) ;;
    etcd-3.6) module=go.etcd.io/etcd/server/v3 links=(etcdutl) ;;
    containerd) module=github.com/containerd/containerd/v2 what=(. tool) links=(ctr) tags=urfave_cli_no_docs,no_btrfs,no_devmapper,no_zfs ;;
    coredns) module=github.com/coredns/coredns ;;
    runc)
        # runc enters namespaces from C code. It is linked dynamically, so it gets the image's fixes for glibc and libseccomp.
        need_compiler
        need_packages pkgconf
        if is_cross_build; then
            sysroot=$(debian_unpacked libseccomp-dev)
            export CC=${arch[triplet]}-gcc PKG_CONFIG_SYSROOT_DIR=$sysroot PKG_CONFIG_LIBDIR=$sysroot/usr/lib/${arch[triplet]}/pkgconfig
        else
            need_packages libseccomp-dev
        fi
        module=github.com/opencontainers/runc what=(tool) tags=seccomp,urfave_cli_no_template,godbus_no_tcp CGO_ENABLED=1
        ;;
    cni)
        module=github.com/containernetworking/plugins
        mapfile -t links < <(sed -n "s#^\t$module/plugins/.*/##p" "$here/components/cni/go.mod")
        ;;
    conformance) module=k8s.io/kubernetes tags=selinux,notest,grpcnotrace what=(tool) suite=k8s.io/kubernetes/test/e2e ;;
    *) die "unknown component $1: choose one of kubernetes, etcd, etcd-3.6, containerd, runc, coredns, cni, conformance" ;;
    esac
    # The suite runs on the build host. Only its pods' programs are needed for another architecture.
    ! is_cross_build || suite=''
    version=$(version_in "$here/components/$1/$modfile" "$module")
    case $1 in
    kubernetes | conformance)
        local package minor=${version#v1.}
        for package in k8s.io/client-go/pkg/version k8s.io/component-base/version; do
            stamps+=(-X "$package.gitVersion=$version" -X "$package.gitMajor=1" -X "$package.gitMinor=${minor%%.*}" -X "$package.gitTreeState=archive")
        done
        ;;
    containerd) stamps=(-X "$module/version.Version=$version" -X "$module/version.Package=$module") ;;
    cni) stamps=(-X "$module/pkg/utils/buildversion.BuildVersion=$version") ;;
    esac
}

version_in() { sed -nE "s#^(require)?[[:space:]]+$2 (v[^ ]+).*#\2#p" "$1" | head -n 1; }
minor_of() { version_in "$here/components/kubernetes/$1" k8s.io/kubernetes | sed -E 's/^v([0-9]+\.[0-9]+).*/\1/'; }
minors() { (cd "$here/components/kubernetes" && for file in *.mod; do minor_of "$file"; done | sort -rV | paste -sd' '); }

c_toolchain() {
    if is_cross_build; then
        dpkg-query -W "gcc-${arch[triplet]//_/-}" "libc6-dev-${arch[debian]}-cross"
        cat "$PKG_CONFIG_LIBDIR/libseccomp.pc"
    else
        dpkg-query -W gcc libc6-dev libseccomp-dev
    fi
}

key_of() { # key_of NAME, after of: everything that goes in, the compiler too
    local folder=$here/components/$1
    {
        echo "${what[*]}$suite ${links[*]} $tags ${stamps[*]} ${flags[*]}"
        (cd "$folder" && go version)
        cat "$folder/$modfile" "$folder/${modfile%.mod}.sum"
        cat "$folder"/*.{go,sh} 2>/dev/null || true
        # `go version` names the host's architecture.
        ! is_cross_build || echo "for $GOARCH"
        [ "$CGO_ENABLED" = 0 ] || c_toolchain
    } | short_hash
}

# progress TOTAL: reads the packages as they are compiled, and says every half minute how far it is.
progress() {
    local total=$1 done=0 begun=$SECONDS said=$SECONDS line
    while :; do
        if IFS= read -r -t 5 line; then
            case $line in '' | *' '*) [ -z "$line" ] || echo "$line" >&2; continue ;; esac
            done=$((done + 1))
        elif [ $? -le 128 ]; then
            break
        fi
        if [ $((SECONDS - said)) -ge 30 ]; then
            said=$SECONDS
            if [ $done -lt "$total" ]; then
                log "$name: $done of $total packages compiled, about $((((SECONDS - begun) * (total - done) / (done + 1) + 59) / 60)) min left"
            else
                log "$name: linking"
            fi
        fi
    done
}

# vet WORK FLAG...: runs Go's vet on the package in this folder. `go vet` would also analyse each of the thousands of
# dependencies, which takes as long as the build.
vet() {
    go list "${@:2}" -export -deps -json=ImportPath,Export,Dir,GoFiles . | jq --slurp --arg facts "$1/vet.out" '.[-1] as $own | {
        ID: $own.ImportPath, ImportPath: $own.ImportPath, Compiler: "gc", Dir: $own.Dir, GoFiles: $own.GoFiles, VetxOutput: $facts,
        ImportMap: (map({(.ImportPath): .ImportPath}) | add), PackageFile: (map({(.ImportPath): .Export}) | add)}' >"$1/vet.cfg"
    go tool vet "$1/vet.cfg" >&2
}

build() { # build NAME PLACE
    local name=$1 work total link
    work=$(mktemp -d "$store/.build.XXXXXX")
    # shellcheck disable=SC2064
    trap "rm -rf '$work'" EXIT
    # The compiler's cache and the sources outlive a run that is interrupted, and no other.
    export GOCACHE=$store/.cache/build GOMODCACHE=$store/.cache/modules
    mkdir -p "$work/out"
    cd "$here/components/$name"
    log "$name $version: downloading the source code"
    local its=("${flags[@]}" -modfile="$modfile" -tags "$tags")
    if [ -e overlay.sh ]; then
        ./overlay.sh "$work/overlay" >"$work/overlay.json"
        its+=(-overlay "$work/overlay.json")
    fi
    go list "${its[@]}" -deps -f '{{if .Stale}}{{.ImportPath}}{{end}}' "${what[@]}" ${suite:+"$suite"} >"$work/stale" 2>"$work/log" ||
        { grep -v '^go: downloading' "$work/log" >&2; die "cannot download the source code of $name"; }
    total=$(grep -c . "$work/stale" || true)
    log "$name $version: compiling $total packages"
    go build "${its[@]}" -v -ldflags "-s -w ${stamps[*]}" -o "$work/out/" "${what[@]}" ${suite:+"$suite"} 2> >(progress "$total") </dev/null ||
        die "cannot build $name"
    [ ! -e check_mode.go ] || vet "$work" "${its[@]}" || die "go vet reports a problem in image/components/$name"
    [ -z "$suite" ] || go test -c "${its[@]}" -vet=off -ldflags "-s -w ${stamps[*]}" -o "$work/out/" "$suite" >&2 </dev/null ||
        die "cannot build the test suite $suite"
    for link in "${links[@]}"; do ln -s "${name%%-*}" "$work/out/$link"; done
    echo "$version" >"$work/out/VERSION"
    chmod 755 "$work/out"
    mv -T "$work/out" "$store/$2"
    rm -rf "$work"
    trap - EXIT
    cd "$here"
}

# minutes NAME: of one processor, roughly; the build itself says better ones as it goes.
minutes() { case $1 in kubernetes | conformance) echo 16 ;; containerd | coredns) echo 3 ;; *) echo 1 ;; esac; }

missing=() left=0
for name; do
    of "$name"
    [ -d "$store/$name-$version-$(key_of "$name")" ] || { missing+=("$name"); left=$((left + $(minutes "$name"))); }
done
[ ${#missing[@]} = 0 ] ||
    log "building ${missing[*]} from source (the result is cached): about $(((left + $(nproc) - 1) / $(nproc))) min with $(nproc) CPU(s)"
result=()
for name; do
    of "$name"
    place=$store/$name-$version-$(key_of "$name")
    if [ ! -d "$place" ]; then
        exec 9>"$store/.lock"
        flock 9 # a second caller waits here and then finds the result
        [ -d "$place" ] || build "$name" "${place##*/}"
    fi
    touch "$place"
    result+=("$place")
done
# The compiler's cache is some gigabytes that nobody needs until a version changes. Who builds just now keeps it.
if [ -z "${KEEP_GO_CACHE:-}" ] && [ -d "$store/.cache" ]; then
    exec 9>"$store/.lock"
    if flock -n 9; then mv -T "$store/.cache" "$(mktemp -d "$store/.trash.XXXXXX")"; fi
fi
# Deleting the cache's many small files can take minutes, so it runs in the background, detached from the lock and from the caller's
# output. If the deletion is interrupted, the next run finishes it.
for trash in "$store"/.trash.*; do
    [ ! -d "$trash" ] || setsid -f flock -n "$trash" nice ionice -c 3 rm -rf "$trash" </dev/null >/dev/null 2>&1 9>&-
done
find "$store" -mindepth 1 -maxdepth 1 -type d ! -name '.*' -mtime +60 -exec rm -rf {} +
printf '%s\n' "${result[@]}"

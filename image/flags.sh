#!/bin/bash
# flags.sh [MINOR...]: writes what the programs of the image know into agent/config/src/rules/known/: a line for each flag (flags.txt),
# feature gate (gates.txt) and resource of the API (apis.txt), with the minor versions of Kubernetes that have it. Run it when a version changes; a test compares
# the newest minor with the programs themselves.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/lib.sh"
out=$here/../agent/config/src/rules/known
minors=("$@")
[ ${#minors[@]} != 0 ] || mapfile -t minors < <(cd "$here/components/kubernetes" && sed -nE 's#.*k8s.io/kubernetes v1\.([0-9]+)\..*#1.\1#p' ./*.mod | sort -V)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tools=$("$here/../.ci/tool" go)
PATH=$tools/bin:$PATH

# flags PROGRAM: every flag that its help names, and what it takes: int, float, duration, bool or text.
flags() {
    "$1" --help 2>&1 | sed -nE 's/^ *(-[A-Za-z], )?--([A-Za-z0-9._-]+)(\[=[^ ]*\])?( ([^ ]+))?(  .*|$)/\2 \5/p' | sort -u |
        while read -r name kind; do
            case $kind in
            '') kind=bool ;;
            int | int32 | int64 | uint | uint16 | uint32 | uint64) kind=int ;;
            float*) kind=float ;;
            duration) ;;
            *) kind=text ;;
            esac
            echo "$name $kind"
        done
}

# hidden PROGRAM FOLDER...: flags that it takes and does not tell of, among those that the sources hide.
hidden() {
    local program=$1 name
    shift
    grep -rhoE --include='*.go' 'Mark(Deprecated|Hidden)\("[a-z0-9-]+"' "$@" | sed -E 's/.*"(.*)"/\1/' | sort -u | while read -r name; do
        # It reads its arguments before it says which version it is.
        case $("$program" "--$name=x" --version 2>&1 || true) in *'unknown flag'*) ;; *) echo "$name text" ;; esac
    done
}

# source_of MODULE VERSION: its folder.
source_of() { (cd "$work" && GOFLAGS=-modcacherw GOMODCACHE=$work/modules go mod download -json "$1@$2" | jq -r .Dir); }

for minor in "${minors[@]}"; do
    log "Kubernetes $minor"
    folder=$(KUBERNETES_MINOR=$minor "$here/kubernetes.sh")
    version=$(cat "$folder/VERSION")
    source=$(source_of k8s.io/kubernetes "$version")
    sources=("$source")
    for module in apiserver cloud-provider component-base controller-manager; do
        sources+=("$(source_of "k8s.io/$module" "v0.${version#v1.}")")
    done
    for program in kube-apiserver kube-controller-manager kube-scheduler kubelet; do
        flags "$folder/$program" >"$work/told"
        hidden "$folder/$program" "${sources[@]}" | join -v 1 - "$work/told" | sort - "$work/told" |
            sed "s/^/$program /; s/\$/ ${minor#1.}/"
    done >>"$work/flags"
    # Upstream's list of gates has those that hold for good, which are in no program's help, and no client's.
    python3 - "$source/test/compatibility_lifecycle/reference/versioned_feature_list.yaml" "${minor#1.}" >>"$work/gates" <<'END'
import re, sys
name, specs = None, []
def say():
    # Locked to its default in this minor: on, off or not.
    known = [s for s in specs if tuple(map(int, s["version"].split("."))) <= (1, int(sys.argv[2]))]
    if name and known:
        last = known[-1]
        print(name, sys.argv[2], last["default"] if last["locked"] == "true" else "free")
for line in open(sys.argv[1]):
    if m := re.match(r"- name: (\S+)", line):
        say()
        name, specs = m[1], []
    elif m := re.match(r"  - default: (\S+)", line):
        specs.append({"default": m[1]})
    elif m := re.match(r"    (lockToDefault|version): \"?([^\"\s]+)", line):
        specs[-1]["locked" if m[1] == "lockToDefault" else "version"] = m[2]
say()
END
    for program in kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy; do
        "$folder/$program" --help 2>&1 | grep -oE '[A-Za-z0-9]+=true\|false \((ALPHA|BETA)' | cut -d= -f1
    done | sort -u | while read -r gate; do
        grep -q "^$gate ${minor#1.} " "$work/gates" || echo "$gate ${minor#1.} free"
    done >"$work/clients"
    cat "$work/clients" >>"$work/gates"
    jq -r --arg minor "${minor#1.}" '.groupVersion as $at | .resources[] | select(.verbs | index("list")) | "\($at) \(.name) \(.kind) \($minor)"' \
        "$source"/api/discovery/apis__*__*.json >>"$work/apis"
done
# etcd's help does not say what a flag takes: its source does, for all but lists.
etcd=$("$here/components.sh" etcd)
source=$(source_of go.etcd.io/etcd/server/v3 "$(cat "$etcd/VERSION")")
ignored=$(sed -n '/ignored = \[\]string{/,/}/s/.*"\([a-z-]*\)",/\1 text/p' "$source/etcdmain/config.go")
cat "$source"/embed/config.go "$source"/etcdmain/config.go | tr -d '\n' | grep -oE 'fs\.[A-Za-z0-9]*Var\([^"]*"[a-z0-9-]+"' |
    sed -E 's/^fs\.([A-Za-z0-9]*)Var.*"([a-z0-9-]+)"$/\2 \1/; s/ U?[iI]nt(32|64)?$/ int/; s/ Bool$/ bool/; s/ Duration$/ duration/; s/ Float64$/ float/; s/ (String)?$/ text/' |
    cat - <(echo "$ignored") | sort -u >"$work/typed"
"$etcd/etcd" --help 2>&1 | sed -nE 's/^  --([a-z0-9-]+).*/\1 text/p' | sort -u | join -v 1 - "$work/typed" | cat - "$work/typed" | sed 's/^/etcd /' | sort >"$work/etcd"
mkdir -p "$out"
join_minors() { awk '{ key = $1 " " $2 (NF > 3 ? " " $3 : ""); if (!(key in at)) { order[++n] = key } at[key] = at[key] " " $NF } END { for (i = 1; i <= n; i++) print order[i] at[order[i]] }' | sort; }
{ join_minors <"$work/flags"; cat "$work/etcd"; } >"$out/flags.txt"
awk '{ print $1, $3, $2 }' "$work/gates" | join_minors >"$out/gates.txt"
join_minors <"$work/apis" >"$out/apis.txt"
wc -l "$out"/*.txt >&2

# Container images without a container engine: their files, their layers, and the way into a registry. Sourced, never run.
# Who sources it names a folder to `work` in, the tree that programs are taken `from`, and the URL of a `registry`.
# shellcheck shell=bash disable=SC2154

libraries=usr/lib/${arch[triplet]}

# libraries_of ROOT FILE: copies what FILE is linked with, and what that is linked with, into ROOT.
libraries_of() {
    local root=$1 name
    { readelf -dW "$2" 2>/dev/null || true; } | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' | while read -r name; do
        [ -e "$root/$libraries/$name" ] && continue
        mkdir -p "$root/$libraries" "$root/usr/lib64"
        cp -L "$from/$libraries/$name" "$root/$libraries/$name"
        # Programs name the dynamic loader by a path outside the folder of the libraries.
        case $name in
        ld-linux-x86-64*) cp -L "$from/$libraries/$name" "$root/usr/lib64/$name" ;;
        ld-linux*) cp -L "$from/$libraries/$name" "$root/usr/lib/$name" ;;
        esac
        libraries_of "$root" "$root/$libraries/$name"
    done
}

# add ROOT FILE [PLACE]: a program of that tree, with its libraries.
add() {
    local to=$1/${3:-$2}
    mkdir -p "$(dirname "$to")"
    cp -L --remove-destination "$from/$2" "$to"
    libraries_of "$1" "$from/$2"
}

# add_tables ROOT: iptables, conntrack and modprobe, which kube-proxy and Flannel run.
add_tables() {
    local program link
    for program in usr/sbin/xtables-nft-multi usr/sbin/conntrack usr/bin/kmod; do add "$1" "$program"; done
    for link in iptables iptables-save iptables-restore ip6tables ip6tables-save ip6tables-restore; do
        ln -s xtables-nft-multi "$1/usr/sbin/$link"
    done
    ln -s ../bin/kmod "$1/usr/sbin/modprobe"
    cp -r "$from/$libraries/xtables" "$1/$libraries/"
    for program in "$from/$libraries"/xtables/*.so; do libraries_of "$1" "$program"; done
    mkdir -p "$1/usr/lib/modules" "$1/run"
}

# skeleton ROOT: the folders and links of a system whose programs are all in /usr.
skeleton() {
    local place
    mkdir -p "$1"/{etc,tmp,usr/bin,usr/lib,usr/lib64,usr/sbin}
    for place in bin sbin lib lib64; do ln -sfn "usr/$place" "$1/$place"; done
}

# layer ROOT FILE: a folder becomes a plain layer, the same bytes every time.
layer() {
    tar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -C "$1" -cf "$2" .
    rm -rf "$1"
}

digest_of() { echo "sha256:$(sha256sum <"$1" | cut -d' ' -f1)"; }

# configuration SETTINGS LAYER...: an image's, where SETTINGS is the JSON of what its containers begin with.
configuration() {
    local settings=$1 file ids=''
    shift
    for file; do ids+=",\"$(digest_of "$file")\""; done
    printf '{"architecture":"%s","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":[%s]}}' "${arch[go]}" "$settings" "${ids#,}"
}

# blob NAME KIND FILE: pushes a file unless it is there, and prints its description.
blob() {
    local digest place
    digest=$(digest_of "$3")
    if ! curl -sfI "$registry/v2/$1/blobs/$digest" >/dev/null; then
        place=$(curl -sfi -X POST "$registry/v2/$1/blobs/uploads/" | tr -d '\r' | sed -n 's/^[Ll]ocation: //p')
        curl -sSf -H 'Content-Type: application/octet-stream' -T "$3" "$place&digest=$digest" || return
    fi
    printf '{"mediaType":"application/vnd.docker.%s","size":%s,"digest":"%s"}' "$2" "$(stat -c %s "$3")" "$digest"
}

# push NAME:TAG CONFIGURATION LAYER...: prints a line of name, tag and digest.
push() {
    local kind=application/vnd.docker.distribution.manifest.v2+json name=${1%:*} tag=${1##*:} config file layers=''
    config=$(blob "$name" container.image.v1+json "$2")
    shift 2
    for file; do layers+=,$(blob "$name" image.rootfs.diff.tar "$file"); done
    printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[%s]}' $kind "$config" "${layers#,}" >"$work/pushed.json"
    curl -sSf -H "Content-Type: $kind" -T "$work/pushed.json" "$registry/v2/$name/manifests/$tag"
    echo "$name $tag $(digest_of "$work/pushed.json")"
}

#!/bin/bash
# conformance.sh SUITE REGISTRY: pushes the container images that Kubernetes' conformance tests ask for to the URL REGISTRY, and prints
# a line for each: name, tag and digest. They follow the Dockerfiles in upstream's test/images, with Debian's programs for Alpine's.
# SUITE is the folder that `components.sh conformance` prints. ARCH selects the architecture of the images.
# Without REGISTRY, the script only downloads its packages, for a later call in a network that has no route to them.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
. "$here/../lib.sh"
. "$here/containers.sh"
suite=$(readlink -f "$1") registry=${2:-}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
umask 022

need_packages binutils curl openssl
etcd=$("$here/../components.sh" etcd)
programs=$suite
! is_cross_build || programs=$("$here/../components.sh" conformance)
from=$(debian_unpacked bash bind9-dnsutils busybox-static curl iproute2 libc-bin netcat-openbsd nginx socat)
[ -n "$registry" ] || exit 0
"$suite/e2e.test" --list-images 2>/dev/null >"$work/asked"

# made NAME: what is in the folder becomes the layer of this name.
made() { layer "$root" "$work/$1.tar"; }

# image NAME SETTINGS LAYER...: under every tag that the suite knows of this name. Each has a digest of its own, or a container's
# status would name one for another.
image() {
    local name=$1 settings=$2 path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin file layers=() asked
    shift 2
    for file; do layers+=("$work/$file.tar"); done
    grep "/$name:" "$work/asked" | sort -u | while read -r asked; do
        configuration "{\"Env\":[\"PATH=$path\"],\"Labels\":{\"name\":\"${asked#*/}\"}${settings:+,$settings}}" "${layers[@]}" >"$work/config.json"
        push "${asked#*/}" "$work/config.json" "${layers[@]}"
    done
}

skeleton "$root"
add "$root" usr/bin/busybox
# One test knows ash's own words. Another wants a variable with a hyphen passed on, which Debian has taken out of ash.
add "$root" usr/bin/bash
cat >"$root/usr/bin/sh" <<'END'
#!/bin/bash
while IFS= read -rd '' variable; do [[ $variable =~ ^[A-Za-z_][A-Za-z0-9_]*= ]] || exec -a sh /bin/bash "$@"; done </proc/self/environ
exec -a "$0" /bin/busybox "$@"
END
chmod 755 "$root/usr/bin/sh"
for program in $(run_program "$from/usr/bin/busybox" --list); do [ -e "$root/usr/bin/$program" ] || ln -s busybox "$root/usr/bin/$program"; done
mkdir -p "$root"/{home,root,run,var/log}
ln -s ../run "$root/var/run"
chmod 1777 "$root/tmp"
printf 'root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n' >"$root/etc/passwd"
printf 'root:x:0:\nnobody:x:65534:\n' >"$root/etc/group"
printf 'hosts: files dns\n' >"$root/etc/nsswitch.conf"
made busybox

# The shell is bash: Debian's busybox prefers its own nc and nslookup to those beside it, and dash drops variables with a hyphen.
for program in curl dig getent nslookup ss; do add "$root" "usr/bin/$program"; done
add "$root" usr/bin/nc.openbsd usr/bin/nc
add "$root" usr/bin/socat1 usr/bin/socat
ln -s bash "$root/usr/bin/sh"
made tools

mkdir -p "$root"/{etc,uploads}
cp "$programs/agnhost" "$root/"
ln -s agnhost "$root/agnhost-2"
quietly openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -days 365 -keyout "$root/localhost.key" -out "$root/localhost.crt"
chmod 644 "$root/localhost.key"
{ tar -xOf "$work/busybox.tar" ./etc/passwd; echo 'user-defined-in-image:x:1000:1000::/home:/bin/sh'; } >"$root/etc/passwd"
{ tar -xOf "$work/busybox.tar" ./etc/group; printf 'user-defined-in-image:x:1000:\ngroup-defined-in-image:x:50000:user-defined-in-image\n'; } >"$root/etc/group"
# The test of image volumes knows a lower layer by these words.
echo 'NAME="In the place of Alpine Linux"' >"$root/etc/os-release"
made agnhost

for animal in kitten nautilus; do
    mkdir "$root"
    printf '{\n  "image": "%s.jpg"\n}\n' $animal >"$root/data.json"
    made $animal
done

add "$root" usr/sbin/nginx
mkdir -p "$root"/{etc/nginx,usr/share/nginx/html,var/lib/nginx,var/log/nginx}
echo 'Welcome to nginx!' >"$root/usr/share/nginx/html/index.html"
echo 'user nobody; events {} http { server { listen 80; root /usr/share/nginx/html; } }' >"$root/etc/nginx/nginx.conf"
made nginx

install -D -m 6755 "$programs/nonewprivs" "$root/usr/local/bin/nnp"
made nonewprivs
install -D "$programs/sample-apiserver" "$root/sample-apiserver"
made sample-apiserver
install -D "$etcd/etcd" "$root/usr/local/bin/etcd"
made etcd
mkdir "$root"
"$here/../embedded/image.sh" "$work/embedded.tar"
tar -xOf "$work/embedded.tar" ./layer.tar | tar -C "$root" -x ./pause
made pause

image busybox '"Cmd":["sh"]' busybox
image nonroot '"Cmd":["sh"],"User":"1234"' busybox
image glibc-dns-testing '"Cmd":["bash"]' busybox tools
image agnhost '"Entrypoint":["/agnhost"],"Cmd":["pause"]' busybox tools agnhost
for animal in kitten nautilus; do image $animal '"Entrypoint":["/agnhost"],"Cmd":["test-webserver"]' busybox tools agnhost $animal; done
image nginx '"Cmd":["nginx","-g","daemon off;"]' busybox nginx
image nonewprivs '"Cmd":["nnp"]' busybox nonewprivs
image sample-apiserver '"Entrypoint":["/sample-apiserver"]' busybox sample-apiserver
image etcd '' busybox etcd
image pause '"Entrypoint":["/pause"],"User":"65535:65535"' pause

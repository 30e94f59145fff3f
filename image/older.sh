#!/bin/bash
# Prints the older minors that an image has beside its newest, making them first where they are missing: a line for each, with the
# program, its version and its folder. OLDER_KUBERNETES="1.36 1.35" and OLDER_ETCD=3.6 name them; without those there are none.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
for minor in ${OLDER_KUBERNETES:-}; do
    folder=$(KEEP_GO_CACHE=1 KUBERNETES_MINOR=$minor "$here/components.sh" kubernetes)
    echo "kubernetes $(cat "$folder/VERSION") $folder"
done
for minor in ${OLDER_ETCD:-}; do
    folder=$(KEEP_GO_CACHE=1 "$here/components.sh" "etcd-$minor")
    echo "etcd $(cat "$folder/VERSION") $folder"
done

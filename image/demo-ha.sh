#!/usr/bin/env bash
# demo-ha.sh IMAGE MACHINECTL: three control planes and a worker; one machine is lost and replaced, then
# the quorum is lost and recovered. The machines are containers if the host can run them. More arguments go to
# `cluster create`; `--backend qemu` selects VMs.
set -euo pipefail
image=$1
machinectl=$2
shift 2
home=${XDG_STATE_HOME:-$HOME/.local/state}/machined-demo-ha
mkdir -p "$home"
export MACHINECTL_CONFIG=$home/contexts.yaml KUBECONFIG=$home/machinectl/clusters/ha/kubeconfig XDG_STATE_HOME=$home
"$machinectl" cluster destroy ha 2>/dev/null || true

# Shows what is typed, then does it.
show() {
    printf '\n$ %s\n' "$*"
    if [ "$1" = machinectl ]; then
        shift
        "$machinectl" "$@"
    else
        "$@"
    fi
}

began=$(date +%s)
at() { printf '\n# %s (%d s since the start)\n' "$1" $(($(date +%s) - began)); }

create=(cluster create ha --image "$image" --control-planes 3 --workers 1 "$@")
# The dry run fails if the host cannot run containers, or if an argument selects a back end or applies only to VMs.
if "$machinectl" "${create[@]}" --backend container --dry-run; then
    create+=(--backend container)
else
    echo "continuing without --backend container" >&2
fi
show machinectl "${create[@]}"
show kubectl get nodes -o wide
show machinectl etcd members

at "one control plane fails and is replaced by a machine with an empty disk"
show machinectl cluster stop ha cp2
show machinectl etcd members
show machinectl cluster start ha cp2 --wipe
show machinectl etcd members
show kubectl get nodes

at "two of the three control planes fail, so etcd loses quorum"
show machinectl cluster stop ha cp2
show machinectl cluster stop ha cp3
show machinectl etcd health -n cp1 || true
show machinectl etcd recover --from-data --dry-run -n cp1
show machinectl etcd recover --from-data -n cp1
show machinectl status --wait -n cp1 --timeout 1800s
show machinectl etcd members
for machine in cp2 cp3; do
    show machinectl cluster start ha "$machine" --wipe
done
show machinectl etcd members
show kubectl get nodes
at "done"
cat <<END

The cluster is running. To use it:${MACHINED_IN_CONTAINER:+
  sudo .ci/container shell}
  $(printf 'export MACHINECTL_CONFIG=%q KUBECONFIG=%q XDG_STATE_HOME=%q' "$MACHINECTL_CONFIG" "$KUBECONFIG" "$home")
To delete the cluster, run this with the same variables set:
  $(printf %q "$machinectl") cluster destroy ha
END

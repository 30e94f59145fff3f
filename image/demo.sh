#!/usr/bin/env bash
# demo.sh IMAGE MACHINECTL [BACKEND]: creates a one-node cluster, and shows the node and its pods.
set -euo pipefail
image=$1
machinectl=$2
# A demo of its own: contexts and kubeconfigs of the person at the keyboard stay
# as they are.
home=${XDG_STATE_HOME:-$HOME/.local/state}/machined-demo
mkdir -p "$home"
export MACHINECTL_CONFIG=$home/contexts.yaml KUBECONFIG=$home/machinectl/clusters/demo/kubeconfig XDG_STATE_HOME=$home
"$machinectl" cluster destroy demo 2>/dev/null || true
"$machinectl" cluster create demo --image "$image" --backend "${3:-auto}"
kubectl get nodes,pods -A
cat <<END

The cluster is running. To use it:${MACHINED_IN_CONTAINER:+
  sudo .ci/container shell}
  $(printf 'export MACHINECTL_CONFIG=%q KUBECONFIG=%q XDG_STATE_HOME=%q' "$MACHINECTL_CONFIG" "$KUBECONFIG" "$home")
To delete the cluster, run this with the same variables set:
  $(printf %q "$machinectl") cluster destroy demo
END
[ -z "${MACHINED_IN_CONTAINER:-}" ] || exit 0 # the container's shell has kubectl
# This ran with the image's kubectl before all others.
PATH=${PATH#"${KUBERNETES_BINARIES:-}:"} command -v kubectl >/dev/null ||
    printf 'kubectl is not installed. To use the kubectl that the demo used:\n  alias kubectl=%s/kubectl\n' "$(readlink -f "$(dirname "$machinectl")")"

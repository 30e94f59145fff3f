# A pod network as an add-on: a bridge on each node, and a route to every other one. It runs from the registry, by digest.
apiVersion: v1
kind: ServiceAccount
metadata: {name: network, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: network}
rules: [{apiGroups: [""], resources: [nodes], verbs: [get, list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: network}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: network}
subjects: [{kind: ServiceAccount, name: network, namespace: kube-system}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: network, namespace: kube-system}
data:
  run.sh: |
    columns='{range .items[*]}{.metadata.name} {.spec.podCIDR} {.status.addresses[?(@.type=="InternalIP")].address}{"\n"}{end}'
    while :; do
        kubectl get nodes -o jsonpath="$columns" | while read -r name range address; do
            if [ "$name" = "$NODE" ]; then
                busybox sed "s#RANGE#$range#" /run/network/bridge.conflist >/etc/cni/net.d/.new
                busybox mv /etc/cni/net.d/.new /etc/cni/net.d/10-bridge.conflist
            else
                busybox ip route replace "$range" via "$address"
            fi
        done
        busybox sleep 5
    done
  bridge.conflist: |
    {"cniVersion": "1.0.0", "name": "bridge", "plugins": [
      {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": false, "hairpinMode": true,
       "ipam": {"type": "host-local", "dataDir": "/run/cni/host-local", "ranges": [[{"subnet": "RANGE"}]],
                "routes": [{"dst": "0.0.0.0/0"}]}},
      {"type": "portmap", "capabilities": {"portMappings": true}}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: network, namespace: kube-system}
spec:
  selector: {matchLabels: {app: network}}
  template:
    metadata: {labels: {app: network}}
    spec:
      hostNetwork: true
      serviceAccountName: network
      priorityClassName: system-node-critical
      tolerations: [{operator: Exists}]
      containers:
      - name: network
        image: TOOLS
        command: [/usr/bin/busybox, sh, /run/network/run.sh]
        # Services' addresses lead nowhere before there is a network.
        env: [{name: KUBERNETES_SERVICE_HOST, value: 10.5.0.11}, {name: KUBERNETES_SERVICE_PORT, value: "6443"},
          {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        securityContext: {privileged: true}
        volumeMounts: [{name: scripts, mountPath: /run/network}, {name: cni, mountPath: /etc/cni/net.d}]
      volumes: [{name: scripts, configMap: {name: network}},
        {name: cni, hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}}]

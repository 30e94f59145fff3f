# The existing pod network: the machine 192.0.2.N has a bridge for 10.244.N.0/24, and a route to the other machine.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: network, namespace: kube-system}
spec:
  selector: {matchLabels: {app: network}}
  template:
    metadata: {labels: {app: network}}
    spec:
      hostNetwork: true
      tolerations: [{operator: Exists}]
      containers:
        - name: main
          image: registry.k8s.io/tools:1
          env: [{name: ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}]
          command:
            - /usr/bin/busybox
            - sh
            - -ec
            - |
              own=${ADDRESS##*.}
              busybox cat >/cni/.new <<END
              {"cniVersion": "1.0.0", "name": "bridge", "plugins": [
                {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
                 "ipam": {"type": "host-local", "dataDir": "/run/cni/host-local", "ranges": [[{"subnet": "10.244.$own.0/24"}]]}}]}
              END
              busybox mv /cni/.new /cni/10-existing.conflist
              for host in 11 12; do
                [ $host = $own ] || busybox ip route replace 10.244.$host.0/24 via 192.0.2.$host
              done
              exec busybox sleep 86400
          securityContext: {privileged: true}
          volumeMounts: [{name: cni, mountPath: /cni}]
      volumes: [{name: cni, hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}}]

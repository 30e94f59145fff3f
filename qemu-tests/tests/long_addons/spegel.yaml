# Spegel with the default ports, host paths and mirror target of its Helm chart.
apiVersion: v1
kind: Service
metadata: {name: spegel-registry}
spec: {type: NodePort, selector: {app: spegel}, ports: [{port: 5000, nodePort: 30020}]}
---
apiVersion: v1
kind: Service
metadata: {name: spegel-bootstrap}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: spegel}, ports: [{port: 5001}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: spegel}
spec:
  selector: {matchLabels: {app: spegel}}
  template:
    metadata: {labels: {app: spegel}}
    spec:
      initContainers:
        - name: configuration
          image: ghcr.io/spegel-org/spegel:v0.8.1
          args: [configuration, --mirror-targets, "http://$(NODE_IP):30020"]
          env: [{name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}]
          volumeMounts: [{name: mirrors, mountPath: /etc/containerd/certs.d}]
      containers:
        - name: registry
          image: ghcr.io/spegel-org/spegel:v0.8.1
          args: [registry, --bootstrap-kind=dns, --dns-bootstrap-domain=spegel-bootstrap.default.svc.cluster.local., --data-dir=/var/lib/spegel]
          env: [{name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}]
          readinessProbe: {httpGet: {path: /readyz, port: 5000}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/spegel}
            - {name: socket, mountPath: /run/containerd/containerd.sock}
            - {name: content, mountPath: /var/lib/containerd/io.containerd.content.v1.content, readOnly: true}
      volumes:
        - {name: mirrors, hostPath: {path: /etc/containerd/certs.d, type: DirectoryOrCreate}}
        - {name: data, hostPath: {path: /var/lib/spegel, type: DirectoryOrCreate}}
        - {name: socket, hostPath: {path: /run/containerd/containerd.sock, type: Socket}}
        - {name: content, hostPath: {path: /var/lib/containerd/io.containerd.content.v1.content, type: Directory}}
---
# Spegel is not Ready without a peer, and never asks itself for an image. This instance stands in for a second node.
apiVersion: v1
kind: Pod
metadata: {name: spegel-peer}
spec:
  containers:
    - name: registry
      image: ghcr.io/spegel-org/spegel:v0.8.1
      args: [registry, --bootstrap-kind=dns, --dns-bootstrap-domain=spegel-bootstrap.default.svc.cluster.local., --data-dir=/var/lib/spegel]
      env: [{name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}]
      volumeMounts:
        - {name: data, mountPath: /var/lib/spegel}
        - {name: socket, mountPath: /run/containerd/containerd.sock}
        - {name: content, mountPath: /var/lib/containerd/io.containerd.content.v1.content, readOnly: true}
  volumes:
    - {name: data, emptyDir: {}}
    - {name: socket, hostPath: {path: /run/containerd/containerd.sock, type: Socket}}
    - {name: content, hostPath: {path: /var/lib/containerd/io.containerd.content.v1.content, type: Directory}}

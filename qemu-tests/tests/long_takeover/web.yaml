# A server on the machine NODE, which responds with the machine's name.
apiVersion: apps/v1
kind: Deployment
metadata: {name: NODE}
spec:
  selector: {matchLabels: {app: NODE}}
  template:
    metadata: {labels: {app: NODE}}
    spec:
      nodeSelector: {kubernetes.io/hostname: NODE}
      tolerations: [{key: node-role.kubernetes.io/control-plane}]
      terminationGracePeriodSeconds: 1
      containers:
        - name: main
          image: registry.k8s.io/tools:1
          command: [/usr/bin/busybox, nc, -ll, -p, "8080", -e, /usr/bin/busybox, echo, from NODE]
---
apiVersion: v1
kind: Service
metadata: {name: NODE}
spec: {selector: {app: NODE}, ports: [{port: 80, targetPort: 8080}]}

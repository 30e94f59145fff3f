# A pod on each node. TCP 8080 responds with the node's name and the client's address, and TCP and UDP 8081 echo.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: probe}
spec:
  selector: {matchLabels: {app: probe}}
  template:
    metadata: {labels: {app: probe}}
    spec:
      # The benchmark's fake Nodes do not have this label.
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      containers:
        - name: main
          image: localhost/machined/embedded:1
          imagePullPolicy: Never
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          command:
            - /usr/bin/sh
            - -c
            - |
              socat -t60 TCP6-LISTEN:8081,fork,reuseaddr EXEC:cat &
              socat UDP6-RECVFROM:8081,fork PIPE &
              exec socat -U TCP6-LISTEN:8080,fork,reuseaddr 'EXEC:printenv NODE SOCAT_PEERADDR'
          volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]
      volumes: [{name: usr, hostPath: {path: /usr}}]
---
apiVersion: v1
kind: Service
metadata: {name: probe}
spec:
  ipFamilyPolicy: RequireDualStack
  selector: {app: probe}
  ports: [{port: 80, targetPort: 8080}]

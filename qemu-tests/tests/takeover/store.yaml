# A replicated key-value store. A pod that has lost its data in a drain replaces its own member.
apiVersion: v1
kind: ConfigMap
metadata: {name: store}
data: {ETCD_INITIAL_CLUSTER_STATE: new}
---
apiVersion: v1
kind: Service
metadata: {name: peers}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: store}}
---
apiVersion: v1
kind: Service
metadata: {name: store}
spec: {selector: {app: store}, ports: [{port: 2379}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: store}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: store}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  replicas: 3
  serviceName: peers
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      enableServiceLinks: false
      volumes: [{name: data, emptyDir: {}}]
      containers:
        - name: main
          image: registry.k8s.io/tools:1
          envFrom: [{configMapRef: {name: store}}]
          volumeMounts: [{name: data, mountPath: /data}]
          readinessProbe: {httpGet: {path: /health, port: 2379}, periodSeconds: 2, timeoutSeconds: 3}
          lifecycle: {preStop: {sleep: {seconds: 2}}}
          command:
            - /usr/bin/busybox
            - sh
            - -ec
            - |
              url() { echo "http://$1.peers.default.svc.cluster.local:2380"; }
              call() { busybox timeout 5 busybox wget -qO- --post-data "$2" "http://store.default.svc.cluster.local.:2379/v3/cluster/member/$1"; }
              replace_member() {
                members=$(call list '{}') || return
                id=$(echo "$members" | busybox tr '{' '\n' | busybox grep -F "$self" | busybox cut -d'"' -f4)
                [ -z "$id" ] || call remove "{\"ID\":\"$id\"}" || return
                call add "{\"peerURLs\":[\"$self\"]}"
              }
              self=$(url "$HOSTNAME")
              if [ "$ETCD_INITIAL_CLUSTER_STATE" = existing ] && [ ! -d /data/member ]; then
                until replace_member; do busybox sleep 2; done
              fi
              exec /usr/local/bin/etcd --name "$HOSTNAME" --data-dir /data --log-level warn \
                --heartbeat-interval 250 --election-timeout 2500 \
                --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls "$self" \
                --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://store:2379 \
                --initial-cluster "store-0=$(url store-0),store-1=$(url store-1),store-2=$(url store-2)"
---
# On every Node, a client writes through the Service's DNS name, and reports each result to the test.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 1
      containers:
        - name: main
          image: registry.k8s.io/tools:1
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          command:
            - /usr/bin/busybox
            - sh
            - -c
            - |
              # A pod can continue on a new machine with the same name, so each process has its own ID.
              read -r client </proc/sys/kernel/random/uuid
              while busybox sleep 2; do
                # 32 hexadecimal digits are valid Base64.
                key=$(busybox tr -d - </proc/sys/kernel/random/uuid)
                busybox timeout 5 busybox wget -qO- --post-data "{\"key\":\"$key\"}" \
                  http://store.default.svc.cluster.local.:2379/v3/kv/put >/dev/null || key=failed
                busybox timeout 2 busybox wget -qO- "http://192.0.2.1:9000/$NODE/$client/$key"
              done

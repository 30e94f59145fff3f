apiVersion: v1
kind: Pod
metadata:
  name: kube-scheduler
  namespace: kube-system
  uid: "154bc718ecd3fcad45b1756ac5736d3f"
  labels:
    component: kube-scheduler
    tier: control-plane
spec:
  containers:
  - name: kube-scheduler
    image: registry.example.org/k8s/kube-scheduler:v1.21.14
    imagePullPolicy: IfNotPresent
    command:
    - kube-scheduler
    - --authentication-kubeconfig=/etc/kubernetes/scheduler.conf
    - --authorization-kubeconfig=/etc/kubernetes/scheduler.conf
    - --bind-address=127.0.0.1
    - --kubeconfig=/etc/kubernetes/scheduler.conf
    - --leader-elect=true
    - --port=0
    - --profiling=false
    resources:
      requests:
        cpu: "100m"
    livenessProbe:
      httpGet:
        host: "127.0.0.1"
        path: /healthz
        port: 10259
        scheme: HTTPS
      initialDelaySeconds: 10
      timeoutSeconds: 15
      failureThreshold: 8
      periodSeconds: 10
    startupProbe:
      httpGet:
        host: "127.0.0.1"
        path: /healthz
        port: 10259
        scheme: HTTPS
      initialDelaySeconds: 10
      timeoutSeconds: 15
      failureThreshold: 24
      periodSeconds: 10
    volumeMounts:
    - name: kubeconfig
      mountPath: /etc/kubernetes/scheduler.conf
      readOnly: true
  hostNetwork: true
  priorityClassName: system-node-critical
  volumes:
  - name: kubeconfig
    hostPath:
      path: /etc/kubernetes/scheduler.conf
      type: FileOrCreate

apiVersion: v1
kind: Pod
metadata:
  name: kube-scheduler
  namespace: kube-system
  uid: ea703e0babde7ab651c761d635119cb2
  labels:
    component: kube-scheduler
    tier: control-plane
spec:
  containers:
  - name: kube-scheduler
    image: localhost/machined/embedded:1
    imagePullPolicy: Never
    command:
    - /usr/lib/kubernetes/bin/kube-scheduler
    - --authentication-kubeconfig=/etc/kubernetes/scheduler.conf
    - --authorization-kubeconfig=/etc/kubernetes/scheduler.conf
    - --bind-address=127.0.0.1
    - --kubeconfig=/etc/kubernetes/scheduler.conf
    - --leader-elect=true
    - --profiling=false
    ports:
    - name: probe-port
      containerPort: 10259
      protocol: TCP
    resources:
      requests:
        cpu: "100m"
    livenessProbe:
      httpGet:
        host: "127.0.0.1"
        path: /livez
        port: probe-port
        scheme: HTTPS
      initialDelaySeconds: 10
      timeoutSeconds: 15
      failureThreshold: 8
      periodSeconds: 10
    readinessProbe:
      httpGet:
        host: "127.0.0.1"
        path: /readyz
        port: probe-port
        scheme: HTTPS
      timeoutSeconds: 15
      failureThreshold: 3
      periodSeconds: 1
    startupProbe:
      httpGet:
        host: "127.0.0.1"
        path: /livez
        port: probe-port
        scheme: HTTPS
      initialDelaySeconds: 10
      timeoutSeconds: 15
      failureThreshold: 24
      periodSeconds: 10
    volumeMounts:
    - name: kubeconfig
      mountPath: /etc/kubernetes/scheduler.conf
      readOnly: true
    - name: usr
      mountPath: /usr
      readOnly: true
  hostNetwork: true
  priority: 2000001000
  priorityClassName: system-node-critical
  securityContext:
    seccompProfile:
      type: RuntimeDefault
  volumes:
  - name: kubeconfig
    hostPath:
      path: /etc/kubernetes/scheduler.conf
      type: FileOrCreate
  - name: usr
    hostPath:
      path: /usr
      type: Directory

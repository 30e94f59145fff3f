apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: app, namespace: shop}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: app, namespace: shop}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}
subjects: [{kind: ServiceAccount, name: app, namespace: shop}]
---
apiVersion: v1
kind: Secret
metadata: {name: before, namespace: shop}
stringData: {value: before}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata: {name: legacy-token, namespace: shop, annotations: {kubernetes.io/service-account.name: app}}

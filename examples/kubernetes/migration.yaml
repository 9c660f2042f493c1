# Each pod runs ./migrate before it starts ./serve, one pod at a time. So ./migrate must skip the
# steps that are already done.
#
# Keep your migration tool's own lock. If a pod is stopped, the database still finishes its last
# statement, and the next pod does not wait for that. See "Statements that outlive the lock" in the
# guide's chapter on cancellation.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shop
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: shop-migration
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    # The election's name, as in the command below.
    resourceNames: [shop-migration]
    verbs: [get, create, update, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: shop-migration
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: shop-migration
subjects:
  - kind: ServiceAccount
    name: shop
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 3
  selector:
    matchLabels:
      app: shop
  template:
    metadata:
      labels:
        app: shop
    spec:
      serviceAccountName: shop
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        - name: migrate
          image: registry.example/shop:1
          # Without --once, the migration would repeat forever, and the pod would never start.
          command: [lockkeeper, elect, --once, shop-migration, --, ./migrate]
          env:
            - name: LOCKKEEPER_URL
              value: kubernetes://
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
      containers:
        - name: shop
          image: registry.example/shop:1
          command: [./serve]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]

# Three replicas, of which only the leader runs ./work. Do not put them behind a Service: the
# standbys are Ready too, and would get requests that nothing answers.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: janitor
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: janitor-election
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    # The election's name, as in the command and the probe below.
    resourceNames: [janitor]
    verbs: [get, create, update, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: janitor-election
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: janitor-election
subjects:
  - kind: ServiceAccount
    name: janitor
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: janitor
spec:
  replicas: 3
  selector:
    matchLabels:
      app: janitor
  template:
    metadata:
      labels:
        app: janitor
    spec:
      serviceAccountName: janitor
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: janitor
          image: registry.example/janitor:1
          # With --once, the container ends with its term, so crashes show as CrashLoopBackOff.
          command: [lockkeeper, elect, --once, janitor, --, ./work]
          env:
            - name: LOCKKEEPER_URL
              value: kubernetes://
          # Stops a rollout whose pods could never lead. It tries for an hour, so that a pod which
          # starts during an outage is not restarted. On another store, use the README's command.
          startupProbe:
            exec:
              command: [lockkeeper, doctor, --name, janitor]
            timeoutSeconds: 10
            periodSeconds: 5
            failureThreshold: 720
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]

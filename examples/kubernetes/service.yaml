# Three replicas of examples/integrations/src/bin/service.rs, which uses the library. All serve
# requests, one also leads, and each scheduled report gets one run.
apiVersion: v1
kind: Service
metadata:
  name: orders
spec:
  selector:
    app: orders
  ports:
    - port: 80
      targetPort: http
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  replicas: 3
  selector:
    matchLabels:
      app: orders
  template:
    metadata:
      labels:
        app: orders
    spec:
      automountServiceAccountToken: false
      # Must cover the preStop sleep, the open requests and the longest job.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: orders
          image: registry.example/service:1
          env:
            - name: LOCKKEEPER_URL
              valueFrom:
                secretKeyRef:
                  name: lockkeeper
                  key: url
            - name: LISTEN
              value: 0.0.0.0:3000
          ports:
            - name: http
              containerPort: 3000
          # Stops a rollout whose pods cannot lock. It tries for an hour, so that a pod which starts
          # during an outage is not restarted.
          startupProbe:
            httpGet:
              path: /started
              port: http
            timeoutSeconds: 10
            periodSeconds: 5
            failureThreshold: 720
          # Requests keep arriving until every node knows that this pod is stopping.
          lifecycle:
            preStop:
              sleep:
                seconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]

# Runs ./backup each night until one run succeeds, even if Kubernetes starts the Job twice, or
# several clusters share the Redis. After that, a Job that you start by hand does nothing, unless
# you first run `lockkeeper unlock --mark lock:backup`.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: backup
spec:
  schedule: "0 3 * * *"
  timeZone: Europe/Berlin
  jobTemplate:
    spec:
      backoffLimit: 3
      # Ends a hung run after 23 hours, or it would block the next night's.
      activeDeadlineSeconds: 82800
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: registry.example/backup:1
              command:
                - lockkeeper
                - run
                # These two must equal the schedule and the time zone above.
                - --once-per=0 3 * * *
                - --time-zone=Europe/Berlin
                # Long enough for another pod's run and an outage, and shorter than the period.
                - --wait=1h
                # Logs why a run is skipped.
                - --verbose
                - lock:backup
                - --
                - ./backup
              env:
                - name: LOCKKEEPER_URL
                  valueFrom:
                    secretKeyRef:
                      name: lockkeeper
                      key: url
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop: [ALL]

# Daily backups of the metadata and of all collections: docs/operating/kubernetes.md#backups.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: ruvector-cluster-backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # Room for one more copy of the collections than --keep. With a bucket, it holds only snapshots of the metadata.
    requests: {storage: 40Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: ruvector-cluster-backup
spec:
  schedule: "17 0 * * *"
  # A large backup may take days. So a job has no deadline, and the next one waits for it.
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # Each retry first finishes what was interrupted, and so does the next job.
      backoffLimit: 10
      # A bucket has no lock, so the old pod must have stopped.
      podReplacementPolicy: Failed
      template:
        metadata:
          labels: {app.kubernetes.io/name: ruvector-cluster-backup}
        spec:
          restartPolicy: Never
          # Service links would set variables named RUVECTOR_CLUSTER_*, the prefix of the options.
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: metadata
              image: ruvector-cluster:0.1.18
              command: [/bin/sh, -ec]
              args:
                - |
                  cd /var/lib/ruvector-cluster-backup
                  ruvector-cluster snapshot save "$(date -u +%Y%m%dT%H%M%SZ).snapshot" \
                      --url=ruvector-cluster-api:7000 --access=/run/secrets/backup/access.json
                  find . -maxdepth 1 -name '????????T??????Z.snapshot' -mtime +7 -delete
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - {name: backups, mountPath: /var/lib/ruvector-cluster-backup}
                - {name: security, mountPath: /run/secrets/backup, readOnly: true}
            # Delete this container if the data nodes are neither vector-nodes nor sidecars.
            - name: data
              image: vector-node:0.1.18  # kustomization.yaml names the real image
              command: [vector-node, backup]  # or [ruvector-sidecar, backup]
              args:
                - /var/lib/ruvector-cluster-backup/data  # or s3://BUCKET/PREFIX
                - --keep=7
                # Otherwise the retries for one broken collection would replace all backups of the others.
                - --defer-recent=12h
                - --url=ruvector-cluster-api:7000
                - --access=/run/secrets/backup/access.json
              # The AWS_* variables, for a bucket.
              envFrom:
                - secretRef: {name: ruvector-cluster-backup-s3, optional: true}
              resources:
                requests: {cpu: 500m, memory: 256Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - {name: backups, mountPath: /var/lib/ruvector-cluster-backup}
                - {name: security, mountPath: /run/secrets/backup, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: ruvector-cluster-backup}
            - name: security
              secret:
                secretName: ruvector-cluster-backup
                defaultMode: 288  # 0440

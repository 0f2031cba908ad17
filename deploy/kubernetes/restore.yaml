# Restores collections from the backups of backup.yaml: docs/operating/kubernetes.md#restore-collections.
# kustomization.yaml omits this file, since a restore must run only on request.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: ruvector-cluster-restore-
  labels: {app.kubernetes.io/name: ruvector-cluster-restore}
spec:
  # A refused restore needs a decision. After an interruption, a new job resumes.
  backoffLimit: 0
  template:
    metadata:
      labels: {app.kubernetes.io/name: ruvector-cluster-restore}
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
        - name: restore
          image: ruvector-cluster:0.1.18  # where you pushed the image
          command: [vector-node, restore]  # or [ruvector-sidecar, restore]
          # Add options such as --collection=docs, --as=docs-copy or --missing.
          args:
            - /var/lib/ruvector-cluster-backup/data  # or s3://BUCKET/PREFIX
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
            - {name: backups, mountPath: /var/lib/ruvector-cluster-backup, readOnly: true}
            - {name: security, mountPath: /run/secrets/backup, readOnly: true}
            # --missing keeps its list of keys here.
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: ruvector-cluster-backup}
        - name: security
          secret:
            secretName: ruvector-cluster-backup
            defaultMode: 288  # 0440
        - name: tmp
          emptyDir: {}

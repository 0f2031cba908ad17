# Three control nodes. The names that the headless service gives their pods are the seeds.
apiVersion: v1
kind: Service
metadata:
  name: ruvector-cluster
  labels: {app.kubernetes.io/name: ruvector-cluster}
spec:
  clusterIP: None
  # Nodes have to reach each other by name before they can become ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: ruvector-cluster}
  ports:
    - {name: client, port: 7000, targetPort: client}
---
# For clients: the control nodes that are ready. Without a quorum none is, so a client that must be able to start during such an
# outage uses the pods' names in the headless service.
apiVersion: v1
kind: Service
metadata:
  name: ruvector-cluster-api
spec:
  selector: {app.kubernetes.io/name: ruvector-cluster}
  ports:
    - {name: client, port: 7000, targetPort: client}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ruvector-cluster
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: ruvector-cluster}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ruvector-cluster
spec:
  serviceName: ruvector-cluster
  replicas: 3
  # A pod may need the others to become ready, so an ordered start could wait forever.
  podManagementPolicy: Parallel
  # With Parallel, a RollingUpdate stops a pod even while another is down. So roll.sh replaces the pods.
  updateStrategy:
    type: OnDelete
    rollingUpdate: null  # removes the default from an existing StatefulSet
  # roll.sh waits this long between pods, because CoreDNS caches a pod's old address for 30 s.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: ruvector-cluster}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ruvector-cluster}
    spec:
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
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: ruvector-cluster}
      # So that no zone holds the quorum. With DoNotSchedule, no pod would start on nodes without a zone label.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: ruvector-cluster}
      containers:
        - name: ruvector-cluster
          image: ruvector-cluster:0.1.18
          command: [ruvector-cluster]
          args:
            - server
            - --node-id=$(POD)
            - --listen=0.0.0.0:7000
            - --advertise=$(POD).$(CONTROL)
            - --seeds=ruvector-cluster-0.$(CONTROL),ruvector-cluster-1.$(CONTROL),ruvector-cluster-2.$(CONTROL)
            - --data-dir=/var/lib/ruvector-cluster/data
            - --security-dir=/run/secrets/ruvector-cluster
            # Read only at bootstrap.
            - --bootstrap-expect=3
            - --num-shards=64
            - --replication-factor=3
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: CONTROL
              value: ruvector-cluster.$(NAMESPACE).svc:7000
          ports:
            - {name: client, containerPort: 7000}
            - {name: peer, containerPort: 8000}
            - {name: gossip, containerPort: 8000, protocol: UDP}
          # The probes need neither TLS nor a token. /livez ignores the quorum, since a restart would not restore it.
          startupProbe:
            httpGet: {path: /livez, port: client}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: client}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: client}
            periodSeconds: 5
            timeoutSeconds: 3
          # No CPU limit: a throttled node misses heartbeats.
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/ruvector-cluster}
            # Without subPath, so that a changed secret reaches the running node.
            - {name: security, mountPath: /run/secrets/ruvector-cluster, readOnly: true}
      volumes:
        - name: security
          secret:
            secretName: ruvector-cluster-control
            defaultMode: 288  # 0440: the node refuses a key that all users can read
  # Kubernetes rejects changes here. See deploy/README.md#grow-the-volumes.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 4Gi}

# Data nodes. Set the dimensions, memory and storage first: docs/vector-node/running.md#memory-and-disk.
apiVersion: v1
kind: Service
metadata:
  name: vector-node
  labels: {app.kubernetes.io/name: vector-node}
spec:
  clusterIP: None
  # Nodes have to reach each other by name before they can become ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: vector-node}
  ports:
    - {name: client, port: 7100, targetPort: client}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: vector-node
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: vector-node}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: vector-node
spec:
  serviceName: vector-node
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
    matchLabels: {app.kubernetes.io/name: vector-node}
  template:
    metadata:
      labels: {app.kubernetes.io/name: vector-node}
    spec:
      # Service links would set variables named RUVECTOR_CLUSTER_*, the prefix of the options.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Leaves time to hand over the primary roles, and then to save the indexes.
      terminationGracePeriodSeconds: 60
      # The pause container becomes process 1, and reaps what a sidecar's killed program leaves behind.
      shareProcessNamespace: true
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
                matchLabels: {app.kubernetes.io/name: vector-node}
      containers:
        - name: vector-node
          image: vector-node:0.1.18  # kustomization.yaml names the real image
          command: [vector-node]
          args:
            - --node-id=$(POD)
            - --listen=0.0.0.0:7100
            - --advertise=$(POD).vector-node.$(NAMESPACE).svc:7100
            - --coordinators=ruvector-cluster-0.$(CONTROL),ruvector-cluster-1.$(CONTROL),ruvector-cluster-2.$(CONTROL)
            - --data-dir=/var/lib/vector-node/data
            - --access=/run/secrets/vector-node/join.json
            # Choose --metric before the first start, since it cannot change. Add --index=hnsw for approximate, faster searches.
            - --dimensions=384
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
            - {name: client, containerPort: 7100}
            - {name: gossip, containerPort: 7100, protocol: UDP}
          # The probes need neither TLS nor a token. /livez ignores the quorum, since a restart would not restore it.
          # A node answers /livez while it opens its copies, so these two probes don't limit how long that takes.
          startupProbe:
            httpGet: {path: /livez, port: client}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: client}
            timeoutSeconds: 5
            failureThreshold: 6
          # With without_quorum=serve, a ready node stays ready while the control cluster has no quorum.
          readinessProbe:
            httpGet: {path: /readyz, port: client}
            periodSeconds: 5
            timeoutSeconds: 3
          # No CPU limit: a throttled node misses heartbeats.
          resources:
            requests: {cpu: "1", memory: 4Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/vector-node}
            # The root is read-only, but imports and a sidecar's program need temporary files.
            - {name: tmp, mountPath: /tmp}
            # Without subPath, so that a changed secret reaches the running node.
            - {name: security, mountPath: /run/secrets/vector-node, readOnly: true}
      volumes:
        - name: security
          secret:
            secretName: ruvector-cluster-join
            defaultMode: 288  # 0440
        - name: tmp
          emptyDir: {}
  # Kubernetes rejects changes here. See deploy/README.md#grow-the-volumes.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}

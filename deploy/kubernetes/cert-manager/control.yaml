# Replaces the security directory of the control pods by a certificate. The tests stop the build if ../control.yaml has another order.
- {op: test, path: /spec/template/spec/containers/0/args/6, value: --security-dir=/run/secrets/ruvector-cluster}
- {op: remove, path: /spec/template/spec/containers/0/args/6}
# As variables, so that roll.sh can read them.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: RUVECTOR_CLUSTER_TRUST, value: vec.example.com}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: RUVECTOR_CLUSTER_CA_FILE, value: /run/roots/ca.pem}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: RUVECTOR_CLUSTER_CERT_FILE, value: /run/secrets/ruvector-cluster/tls.crt}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: RUVECTOR_CLUSTER_KEY_FILE, value: /run/secrets/ruvector-cluster/tls.key}
- {op: test, path: /spec/template/spec/volumes/0/name, value: security}
- op: replace
  path: /spec/template/spec/volumes/0
  value:
    name: security
    # The key is generated on the pod's machine, and is in no secret. Each renewal has a new key.
    csi:
      driver: csi.cert-manager.io
      readOnly: true
      volumeAttributes:
        csi.cert-manager.io/issuer-name: ruvector-cluster
        csi.cert-manager.io/issuer-kind: Issuer
        csi.cert-manager.io/dns-names: control.vec.example.com,${POD_NAME}.control.vec.example.com
        csi.cert-manager.io/key-usages: digital signature,server auth,client auth
        csi.cert-manager.io/key-algorithm: ECDSA
        csi.cert-manager.io/duration: 168h
        csi.cert-manager.io/fs-group: "10001"
# The driver's ca.crt has only the current issuer's CA, so it can't announce a new root before its use.
- op: add
  path: /spec/template/spec/volumes/-
  value:
    name: roots
    configMap: {name: ruvector-cluster-roots}
# Without subPath, so that changed roots reach the running node.
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: {name: roots, mountPath: /run/roots, readOnly: true}

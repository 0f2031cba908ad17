# Gives each pod its own key and certificate, from cert-manager's CSI driver. See docs/operating/kubernetes.md#cert-manager.
# Replace vec.example.com and the issuer in both patches.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: control.yaml
    target: {kind: StatefulSet, name: ruvector-cluster}
  - path: data.yaml
    target: {kind: StatefulSet, name: vector-node}

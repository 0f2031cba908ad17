# Create the secrets first (docs/operating/kubernetes.md), then: kubectl apply -k deploy/kubernetes
# Running pods get later changes only from: deploy/kubernetes/roll.sh NAMESPACE
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - control.yaml
  - data.yaml
  - backup.yaml
# For certificates from your company's CA, instead of the built-in one:
#components: [cert-manager]
# Both entries name the image of deploy/Containerfile. They have separate tags, so that an upgrade can finish the control nodes before
# it begins with the data nodes. Keep this order: kustomize applies each entry to the result of the one before.
images:
  - name: ruvector-cluster  # control nodes
    newName: ruvector-cluster  # where you pushed the image
    newTag: 0.1.18
  - name: vector-node  # data nodes
    newName: ruvector-cluster  # the same image
    newTag: 0.1.18

#!/usr/bin/env bash
# Replaces the outdated pods after `kubectl apply`, one at a time: control nodes first, then data nodes.
#   deploy/kubernetes/roll.sh NAMESPACE [STATEFULSET...]
# A pod is evicted only after all others in its StatefulSet have been ready for minReadySeconds. An eviction
# respects the disruption budget, so a concurrent `kubectl drain` can't take a second pod down.
# A ready data node is evicted only while the cluster is healthy, unless IGNORE_HEALTH=1.
# Fails after TIMEOUT_S (1800) seconds without an eviction, counted from the end of a data node's start.
# It is safe to interrupt, and to run again.
set -euo pipefail
case ${1:--} in -*) echo "usage: $0 NAMESPACE [STATEFULSET...]" >&2 && exit 2 ;; esac
namespace=$1
shift
[ $# -gt 0 ] || set -- ruvector-cluster vector-node
timeout_s=${TIMEOUT_S:-1800}
# The control nodes come first. A single name may be that of the data nodes.
control_set=${CONTROL_SET:-$([ $# -gt 1 ] && echo "$1" || echo ruvector-cluster)}

set_fields='{.metadata.generation},{.status.observedGeneration},{.status.updateRevision},'
set_fields+='{.spec.replicas},{.spec.minReadySeconds}'
ready_condition='.status.conditions[?(@.type=="Ready")]'
pod_fields='{.metadata.name},{.metadata.labels.controller-revision-hash},{.metadata.deletionTimestamp},'
pod_fields+="{$ready_condition.status},{$ready_condition.lastTransitionTime}"

kube() { kubectl --namespace "$namespace" "$@"; }

# observe STATEFULSET sets these variables:
#   next      the pod to replace, if any is outdated
#   awaited   what has to become ready first
#   others    a text that changes whenever another pod's readiness does
#   settle_s  minReadySeconds
observe() {
    local state generation observed wanted replicas pods n pod revision deleted ready since
    state=$(kube get statefulset "$1" -o "jsonpath=$set_fields")
    IFS=, read -r generation observed wanted replicas settle_s <<<"$state"
    pods=$(kube get pods -o "jsonpath={range .items[*]}$pod_fields{\"\\n\"}{end}")
    local outdated='' broken=''
    awaited='' others=''
    # Until then, `wanted` is the revision from before the change.
    [ "$generation" = "$observed" ] || awaited=" statefulset/$1"
    for ((n = 0; n < replicas; n++)); do
        IFS=, read -r pod revision deleted ready since <<<"$(grep "^$1-$n," <<<"$pods" || true)"
        if [ -z "$pod" ] || [ -n "$deleted" ]; then
            awaited+=" $1-$n"
        elif [ "$ready" = True ]; then
            others+=" $pod@$since"
            [ "$revision" = "$wanted" ] || outdated=$pod
        elif [ "$revision" != "$wanted" ] && [ -z "$broken" ]; then
            # It is down anyway, and the change may be its fix.
            broken=$pod
        else
            awaited+=" $pod"
        fi
    done
    next=${broken:-$outdated}
    # A data node stays ready while a replica is out of sync. Stopping another could take that shard below min_in_sync.
    if [ -z "$awaited$broken" ] && [ -n "$next" ] && [ "$1" != "$control_set" ] && ! is_healthy; then
        awaited=" a healthy cluster"
    fi
}

# Runs in the first control pod. With the overlay for cert-manager, the pod's environment names its certificate.
health_script='
if [ -n "${RUVECTOR_CLUSTER_TRUST-}" ]; then
    exec ruvector-cluster health "$@" --trust "$RUVECTOR_CLUSTER_TRUST" --ca-file "$RUVECTOR_CLUSTER_CA_FILE" \
        --cert-file "$RUVECTOR_CLUSTER_CERT_FILE" --key-file "$RUVECTOR_CLUSTER_KEY_FILE"
fi
exec ruvector-cluster health "$@" --security-dir /run/secrets/ruvector-cluster'

health() { kube exec "$control_set-0" -- sh -c "$health_script" sh "$@"; }

is_healthy() { [ "${IGNORE_HEALTH:-}" = 1 ] || health >/dev/null; }

# The cluster stops reporting this once a start stalls, fails repeatedly, or exceeds start_limit_ms.
is_starting() { [[ $(health -o json 2>/dev/null) == *'"nodes_starting"'* ]]; }

evict() {
    printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}}' "$1" |
        kube create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - >/dev/null
}

roll() {
    local seen='' stable_since_s=$SECONDS deadline_s=$((SECONDS + timeout_s))
    while true; do
        observe "$1"
        [ -n "$next$awaited" ] || break
        if [ "$awaited/$others" != "$seen" ]; then
            seen=$awaited/$others stable_since_s=$SECONDS
            [ -z "$awaited" ] || echo "waiting for$awaited"
        fi
        if [ -z "$awaited" ] && ((SECONDS - stable_since_s >= ${settle_s:-0})) && evict "$next"; then
            echo "evicted $next"
            deadline_s=$((SECONDS + timeout_s))
        elif [ -n "$awaited" ] && [ "$1" != "$control_set" ] && is_starting; then
            deadline_s=$((SECONDS + timeout_s))
        elif ((SECONDS >= deadline_s)); then
            echo "error: still waiting for${awaited:- the eviction of $next} after $timeout_s s:" \
                "check \`kubectl --namespace $namespace describe pods\`, and run this again" >&2
            exit 1
        fi
        sleep 2
    done
    echo "$1 is up to date"
}

for name in "$@"; do roll "$name"; done

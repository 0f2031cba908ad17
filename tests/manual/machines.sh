# shellcheck shell=bash
# Plays the machines of docs/operating/rolling-restart.md: a secure cluster on loopback, whose nodes `systemctl restart` restarts.
cd "$(mktemp -d)" || exit
seeds=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003

# on_machine N: sets the page's variables.
on_machine() {
    machine=$1
    export control=127.0.0.1:700$1 node=d$1 data=127.0.0.1:710$1
}

start() {
    case $1 in
        n*) ruvector-cluster server --node-id "$1" --listen "127.0.0.1:700${1#n}" --seeds $seeds --num-shards 12 \
            --data-dir "$1" --security-dir sec/control & ;;
        d*) vector-node --node-id "$1" --listen "127.0.0.1:710${1#d}" --dimensions 3 --data-dir "$1" --access sec/join.json & ;;
    esac 2>>"$1.log"
    echo $! >"$1.pid"
}

stop() {
    kill "$(cat "$1.pid")"
    while [ -e "/proc/$(cat "$1.pid")/exe" ]; do sleep 0.2; done
}

systemctl() {
    local name=d$machine
    if [ "$2" = ruvector-cluster ]; then name=n$machine; fi
    stop "$name"
    start "$name"
    echo "$name" >>restarts
}

# expect_restarts NODE...: checks the sorted list of restarts, since the page skips one if its wait fails. Then stops the cluster.
expect_restarts() {
    [ "$(sort restarts | xargs)" = "$*" ]
    ruvector-cluster health --wait
    for name in d1 d2 d3 d4 n1 n2 n3; do stop $name; done
    wait
}

ruvector-cluster security init --out sec --url $seeds
for name in n1 n2 n3 d1 d2 d3 d4; do start $name; done
ruvector-cluster health --wait --access sec/admin.json
ruvector-cluster tokens create patching --role operator --access sec/admin.json >operator.json
export RUVECTOR_CLUSTER_ACCESS=operator.json

#!/usr/bin/env bash
# Runs the commands of deploy.md#without-systemd, security.md and company-ca.md in docs/operating verbatim, on three network namespaces.
# Needs Linux, and root or user namespaces.
#   scripts/test-security.sh DIR    uses the binaries in DIR
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
PATH=$PATH:/usr/sbin

if [ "${1-}" != --inside ]; then
    if [ ! -x "${1-}/vector-node" ]; then sed -n '2,/^set /{/^# /s/^# //p}' scripts/test-security.sh; exit 2; fi
    need_python
    for need in ip:iproute2 jq:jq curl:curl openssl:openssl; do command -v "${need%:*}" >/dev/null || apt_install "${need#*:}"; done
    as_root=()
    if [ "$(id -u)" != 0 ]; then as_root=(--map-root-user); fi
    # All processes, files and links disappear with the namespaces.
    for ca in built_in_ca company_ca; do
        timeout --foreground --signal KILL 300 unshare "${as_root[@]}" --net --mount --pid --mount-proc --kill-child \
            scripts/test-security.sh --inside "$(realpath "$1")" $ca
    done
    exit
fi

root=$PWD
pages=("$root/docs/operating/deploy.md" "$root/docs/operating/security.md")
bin=$2
export PATH=$2:$PATH PYTHONPATH=$PWD/clients/python/src PYTHONDONTWRITEBYTECODE=1 no_proxy='*'
export ALL=10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000 i
mount -t tmpfs tmpfs /run
cd /run
trap '[ $? = 0 ] || tail -n 20 ./*.log' EXIT

ip link set lo up
ip link add name switch up type bridge
ip address add 10.0.0.9/24 dev switch
for i in 1 2 3; do
    ip netns add "m$i"
    ip link add name "m$i" master switch up type veth peer name eth0 netns "m$i"
    ip -n "m$i" address add "10.0.0.$i/24" dev eth0
    ip -n "m$i" link set eth0 up
    ip -n "m$i" link set lo up
done

# block LANGUAGE N: prints the Nth code block of the pages in that language.
block() { awk -v fence="\`\`\`$1" -v n="$2" '/^```/ { on = $0 == fence && ++seen == n; next } on' "${pages[@]}"; }
# expect PATTERN: checks that the last line of the input matches.
expect() {
    local output
    output=$(cat)
    say "$output"
    grep -qE "$1" <<<"${output##*$'\n'}" || fail "expected $1"
}

# on_each_machine LINE: starts a node on each machine, and waits for the control nodes.
on_each_machine() {
    for i in 1 2 3; do ip netns exec "m$i" bash -c "$1" >>"m$i.log" 2>&1; done
    for i in 1 2 3; do until curl -fso /dev/null "http://10.0.0.$i:7000/readyz"; do sleep 0.2; done; done
}

clients() {
    [ "$(stat -c %a app.json)" = 600 ] || fail "others can read app.json"
    bash -ec "$(block sh 2)" | expect '"results":\[\{"id":"a"'
    block python 1 | python3 | expect "id='b'"
    curl -s http://10.0.0.2:7100/v1/stats | expect unauthenticated
}

built_in_ca() {
    while read -r line; do
        if [[ $line == *'&' ]]; then on_each_machine "$line"; else bash -c "$line"; fi
    done < <(block sh 1)
    clients
    bash -ec "$(block sh 3)"
    clients
}

# step N: prints the Nth block of company-ca.md.
step() {
    local pages=("$root/docs/operating/company-ca.md")
    block sh "$1"
}

# Whether each node presents the certificate that is in its file.
presents_own_files() {
    local node
    for i in 1 2 3; do
        for node in "n$i:7000" "d$i:7100"; do
            cmp -s <(openssl x509 <"tls/${node%:*}/tls.crt") \
                <(openssl s_client -connect "10.0.0.$i:${node#*:}" </dev/null 2>/dev/null | openssl x509) || return
        done
    done
}

company_ca() {
    ln -s "$root/scripts" scripts
    eval "$(step 1)"
    export T
    export -f files
    on_each_machine "$(step 2)"
    eval "$(step 3)"
    eval "$(step 4)" 2>sidecars.log
    # This server responds with the number of the request's shard.
    RUVECTOR_CLUSTER_BIN=$bin PYTHONPATH=$root/tests/deploy python3 -c 'import attached, signal, unittest
attached.Server(unittest.TestCase(), "10.0.0.9:8080", "127.0.0.1:7300")
signal.pause()' 2>server.log &
    until curl -fs 127.0.0.1:7400/2; do sleep 0.2; done | expect '^2$'
    clients
    eval "$(step 5)"
    until presents_own_files; do sleep 0.2; done
    clients
}

"$3"

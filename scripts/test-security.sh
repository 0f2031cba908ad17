#!/usr/bin/env bash
# Runs the commands of docs/operating/deploy.md#without-systemd and docs/operating/security.md verbatim, on three network namespaces.
# Needs Linux, and root or user namespaces.
#   scripts/test-security.sh DIR    uses the binaries in DIR
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
PATH=$PATH:/usr/sbin

if [ "${1-}" != --inside ]; then
    if [ ! -x "${1-}/vector-node" ]; then sed -n '2,/^set /{/^# /s/^# //p}' scripts/test-security.sh; exit 2; fi
    need_python
    for need in ip:iproute2 jq:jq curl:curl; do command -v "${need%:*}" >/dev/null || apt_install "${need#*:}"; done
    as_root=()
    if [ "$(id -u)" != 0 ]; then as_root=(--map-root-user); fi
    # All processes, files and links disappear with the namespaces.
    exec timeout --foreground --signal KILL 300 unshare "${as_root[@]}" --net --mount --pid --mount-proc --kill-child \
        scripts/test-security.sh --inside "$(realpath "$1")"
fi

pages=("$PWD/docs/operating/deploy.md" "$PWD/docs/operating/security.md")
export PATH=$2:$PATH PYTHONPATH=$PWD/clients/python/src PYTHONDONTWRITEBYTECODE=1 no_proxy='*'
export ALL=10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000 i
mount -t tmpfs tmpfs /run
cd /run
trap '[ $? = 0 ] || tail -n 20 ./*.log' EXIT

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

while read -r line; do
    if [[ $line == *'&' ]]; then
        for i in 1 2 3; do ip netns exec "m$i" bash -c "$line" >>"m$i.log" 2>&1; done
        for i in 1 2 3; do until curl -fso /dev/null "http://10.0.0.$i:7000/readyz"; do sleep 0.2; done; done
    else
        bash -c "$line"
    fi
done < <(block sh 1)
[ "$(stat -c %a app.json)" = 600 ] || fail "others can read app.json"

clients() {
    bash -ec "$(block sh 2)" | expect '"results":\[\{"id":"a"'
    block python 1 | python3 | expect "id='b'"
}
clients
bash -ec "$(block sh 3)"
clients
curl -s http://10.0.0.2:7100/v1/stats | expect unauthenticated

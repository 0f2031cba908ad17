#!/usr/bin/env bash
# Stands in for your company's CA, to try docs/operating/company-ca.md. Needs OpenSSL 3. It signs whatever a request asks for.
#   scripts/trial-ca.sh DIR DOMAIN          creates DIR/root.pem, and an intermediate that may only issue names under DOMAIN
#   scripts/trial-ca.sh DIR <CSR >CHAIN     prints a certificate for a week, followed by the intermediate
set -euo pipefail
case ${1:--} in -*) sed -n '2,/^set /s/^# //p' "$0" >&2 && exit 2 ;; esac
umask 077

# new_ca NAME DAYS OPTION...
new_ca() {
    openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout "$1.key" -out "$1.pem" \
        -subj "/CN=Trial $1 ${PWD##*/}" -days "$2" -addext basicConstraints=critical,CA:true \
        -addext keyUsage=critical,keyCertSign,cRLSign -addext subjectKeyIdentifier=hash "${@:3}"
}

if [ $# -gt 1 ]; then
    mkdir "$1"
    cd "$1"
    new_ca root 3650
    new_ca intermediate 365 -CA root.pem -CAkey root.key -addext authorityKeyIdentifier=keyid \
        -addext "nameConstraints=critical,permitted;DNS:$2"
else
    cd "$1"
    openssl x509 -req -CA intermediate.pem -CAkey intermediate.key -copy_extensions copy -days 7 \
        -extfile <(printf 'authorityKeyIdentifier=keyid\nsubjectKeyIdentifier=hash\n')
    cat intermediate.pem
fi

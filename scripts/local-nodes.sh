# Sourced by scripts that run a cluster on this machine: a folder of their own, and no process that stays behind.

# begin_work NAME: makes the folder $work. Whatever ends the script ends the program that `run_program` started, and the nodes whose ids
# stand in $work/pids, unless $keep is set and it went well. Set $status to 0 once it did.
begin_work() {
    work=$(mktemp -d "${TMPDIR:-/tmp}/ruvector-$1.XXXXXX")
    # As the nodes' arguments name it: is_ours compares them.
    work=$(cd "$work" && pwd -P)
    status=1 keep="" program=""
    trap end_work EXIT
    trap interrupt INT TERM HUP
}

interrupt() {
    status=130
    exit 130
}

# run_program COMMAND ARGUMENT..: runs it in a process group of its own, and returns its exit code. A shell that waits for a program in
# the foreground would not hear a signal before that ends.
run_program() {
    local code=0 interrupted=""
    # Defer signals until $program is set, or the program would stay behind.
    trap interrupted=1 INT TERM HUP
    set -m
    "$@" &
    program=$!
    set +m
    trap interrupt INT TERM HUP
    [ -z "$interrupted" ] || interrupt
    wait "$program" || code=$?
    # What it has left behind goes with it.
    kill -KILL -- "-$program" 2>/dev/null || true
    program=""
    return "$code"
}

# The program ends its nodes first. Whoever does not end within 10 s is killed.
end_program() {
    local left=100
    [ -n "$program" ] || return 0
    kill -TERM -- "-$program" 2>/dev/null || true
    while [ "$left" -gt 0 ] && kill -0 "$program" 2>/dev/null; do
        sleep 0.1
        left=$((left - 1))
    done
    kill -KILL -- "-$program" 2>/dev/null || true
}

# Without a `return`: in a trap, that would return the exit code of before the trap.
is_ours() {
    if [ -r /proc/self/cmdline ]; then
        grep -qaF "$work" "/proc/$1/cmdline" 2>/dev/null
    else
        ps -p "$1" -o args= 2>/dev/null | grep -qF "$work"
    fi
}

# The program that started them ends them itself; this is for one that was killed before it could. A node that is paused can only
# be killed.
end_nodes() {
    local pid
    [ -f "$work/pids" ] || return 0
    while read -r pid; do
        if [ -n "$pid" ] && is_ours "$pid"; then kill -KILL "$pid" || true; fi
        # Of those that it started itself, the shell would print how each ended.
    done <"$work/pids" 2>/dev/null
    { wait || true; } 2>/dev/null
}

end_work() {
    # A second Ctrl-C does not stop the cleaning up.
    trap '' INT TERM HUP
    end_program
    if [ -n "$keep" ] && [ "$status" = 0 ]; then return; fi
    end_nodes
    if [ "$status" = 0 ] || [ "$status" = 130 ]; then rm -rf "$work"; else say "the nodes' logs are in $work"; fi
}

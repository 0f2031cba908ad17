# Sourced by scripts that run a cluster on this machine: provides a work directory, and cleans up all processes.

# begin_work NAME: creates the directory $work. On any exit, the script stops the program that `run_program` started. It also
# kills the nodes listed in $work/pids, unless $keep is set and the run succeeded. Set $status to 0 on success.
begin_work() {
    work=$(mktemp -d "${TMPDIR:-/tmp}/ruvector-$1.XXXXXX")
    # Use the canonical path, since is_ours looks for it in the nodes' arguments.
    work=$(cd "$work" && pwd -P)
    status=1 keep="" program=""
    trap end_work EXIT
    trap interrupt INT TERM HUP
}

interrupt() {
    status=130
    exit 130
}

# run_program COMMAND ARGUMENT..: runs the command in its own process group, and returns its exit code. It runs in the background,
# since a shell defers signal handlers until a foreground command exits.
run_program() {
    local code=0 interrupted=""
    # Defer signals until $program is set, or the program would be orphaned.
    trap interrupted=1 INT TERM HUP
    set -m
    "$@" &
    program=$!
    set +m
    trap interrupt INT TERM HUP
    [ -z "$interrupted" ] || interrupt
    wait "$program" || code=$?
    # Kill any processes that it left behind.
    kill -KILL -- "-$program" 2>/dev/null || true
    program=""
    return "$code"
}

# Sends SIGTERM, so that the program can stop its nodes, and SIGKILL after 10 s.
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

# Avoids a bare `return`, which in a trap returns the exit code from before the trap.
is_ours() {
    if [ -r /proc/self/cmdline ]; then
        grep -qaF "$work" "/proc/$1/cmdline" 2>/dev/null
    else
        ps -p "$1" -o args= 2>/dev/null | grep -qF "$work"
    fi
}

# Kills the nodes in case the program was killed before it could stop them. Uses SIGKILL, since a paused node handles no
# other signal.
end_nodes() {
    local pid
    [ -f "$work/pids" ] || return 0
    while read -r pid; do
        if [ -n "$pid" ] && is_ours "$pid"; then kill -KILL "$pid" || true; fi
        # Hide the shell's messages about its killed children.
    done <"$work/pids" 2>/dev/null
    { wait || true; } 2>/dev/null
}

end_work() {
    # A second Ctrl-C must not interrupt the cleanup.
    trap '' INT TERM HUP
    end_program
    if [ -n "$keep" ] && [ "$status" = 0 ]; then return; fi
    end_nodes
    if [ "$status" = 0 ] || [ "$status" = 130 ]; then rm -rf "$work"; else say "the nodes' logs are in $work"; fi
}

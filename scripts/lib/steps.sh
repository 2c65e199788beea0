# shellcheck shell=bash
# Runs the steps of scripts/test and sums them up. The short test uses it on macOS too, so it keeps to bash 3.2 and POSIX flags.
# The caller sets LOGS, a folder, and defines `is_chosen NAME`.

SHOWN=20 # of a failed step's last lines, and as many that name its tests, are repeated at the end
scratch=$(mktemp -d "${TMPDIR:-/tmp}/slotcast-test.XXXXXX") || exit 1
touch "$scratch"/{groups,counts,times,skips,endings,reasons,failures,unshown}
trap end_steps EXIT

end_steps() {
    local group
    while read -r group; do kill -- "-$group" 2> /dev/null; done < "$scratch/groups"
    rm -rf "$scratch"
}

# step LANE NAME COMMAND...: queues a step for `run_lanes`. The lane `main` prints as it goes, and `idle` takes no shell functions.
step() { queue counted "$@"; }

# The same for a step of which only a failure counts: it tests no slotcast, or repeats tests that another step has counted.
task() { queue uncounted "$@"; }

queue() {
    is_chosen "$3" || return 0
    { printf '%q ' run_step "$@"; echo; } >> "$scratch/lane.$2"
}

# Runs the lanes side by side, and each one's steps in turn. Returns when all have ended; fails if any step so far has.
run_lanes() {
    local lane log pid pids=
    set -- "$scratch"/lane.*
    if [ -f "$1" ]; then
        mkdir -p "$LOGS"
        sync # Else the nodes' first disk writes wait for all that a build has left.
        set -m # Each lane gets a process group, which can be ended whole.
        for lane in "$@"; do
            (eval "$(cat "$lane")") < /dev/null &
            pids+=" $!"
            echo $! >> "$scratch/groups"
        done
        set +m
        for pid in $pids; do
            wait "$pid" || { echo 0 1 0 >> "$scratch/counts"; echo "a lane that was cut short" >> "$scratch/failures"; }
        done
        while read -r log; do cat "$log"; done < "$scratch/unshown"
        : > "$scratch/unshown"
        : > "$scratch/groups"
        rm "$@"
    fi
    [ ! -s "$scratch/failures" ]
}

# Linux may share processor time out by session first, so an idle step gets a session with the least weight.
idly() {
    [ -w /proc/self/autogroup ] || { scripts/lib/idle "$@"; return; }
    # shellcheck disable=SC2016 # the new shell expands these
    setsid --wait bash -c 'echo $$ >> "$0"; echo 19 > /proc/self/autogroup; exec "$@"' "$scratch/groups" scripts/lib/idle "$@"
}

run_step() {
    local kind=$1 lane=$2 name=$3 status good bad skipped
    local log=$LOGS/${name//[^a-zA-Z0-9]/-}.log TIMEFORMAT='%0R %0U %0S'
    shift 3
    [ "$lane" != idle ] || set -- idly "$@"
    echo "== $name" > "$log"
    if [ "$lane" = main ]; then
        cat "$log"
        { time "$@" 2>&1 | tee -a "$log"; } 2> "$scratch/time.$lane"
    else
        echo "$log" >> "$scratch/unshown"
        { time "$@" 2>&1 | cat >> "$log"; } 2> "$scratch/time.$lane"
    fi
    status=$?
    read -r good bad skipped <<< "$(LC_ALL=C awk -v status=$status -f scripts/lib/count-tests.awk "$log" || echo 0 1 0)"
    [ "$kind" = counted ] || good=0
    echo "$good $bad $skipped" >> "$scratch/counts"
    tail -n 1 "$scratch/time.$lane" | awk -v lane="$lane" -v name="$name" -v ended=$SECONDS \
        '{ printf "%6d %6d %6d  %-4s  %s\n", ended, $1, $2 + $3, lane, name }' | tee -a "$scratch/times" >> "$log"
    grep -aoE 'SKIPPED .*|^skipped, as .*' "$log" | labelled "$name" >> "$scratch/skips"
    if ((bad > 0)); then
        echo "$name" >> "$scratch/failures"
        tail -n $SHOWN "$log" | labelled "$name" >> "$scratch/endings"
        failed_tests "$log" | head -n $SHOWN | labelled "$name" >> "$scratch/reasons"
    fi
    return 0 # A lane fails only if it is cut short.
}

labelled() {
    LC_ALL=C awk -v name="$1" '{ print substr(name ": " $0, 1, 400) }'
}

# The lines that name failed tests, and those that say why.
failed_tests() {
    grep -aE '^(test .* FAILED$| *FAILED |SUBFAILED|ERROR |not ok |error| +(FAIL|TIMEOUT|SIG[A-Z]+) \[)' "$1" | awk '!seen[$0]++'
    grep -aE -A2 "^ *thread '.*panicked" "$1" | grep -av '^--$'
}

# What matters most comes last: a CI service may keep only the end of a log.
summarize() {
    cat "$scratch/endings"
    echo "== times in seconds (PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED; logs in $LOGS)"
    echo " ended   wall    CPU  lane  step"
    cat "$scratch"/{times,skips,reasons}
    [ ! -s "$scratch/failures" ] || echo "failed: $(paste -s -d , "$scratch/failures")"
    awk '{ good += $1; bad += $2; skipped += $3 }
        END { printf "%d passed, %d failed, %d skipped\n", good, bad, skipped; exit (bad > 0) }' "$scratch/counts"
}

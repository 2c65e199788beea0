# shellcheck shell=bash
# Sourced by every page's shell. machines.py says what a machine is.

MACHINES=$HOME/machines

# A machine that is visited for the first time has the program, but no configuration and nothing running.
log_in() {
    mkdir -p "$MACHINES/$1"/{etc,var/lib}/slotcast
    ln -sfn "$1" "$MACHINES/current"
}

# Gives no rights, and leaves out the owners of files: the user slotcast does not exist here.
sudo() {
    local words=()
    case $1 in
        chown | chgrp) ;;
        -u) sudo "${@:3}" ;;
        slotcast) "$MACHINES/slotcast" "${@:2}" ;;
        install)
            while [ $# -gt 0 ]; do
                case $1 in
                    -o | -g) shift ;;
                    *) words+=("$1") ;;
                esac
                shift
            done
            "${words[@]}"
            ;;
        cat | chmod | cp | find | grep | mkdir | sed | systemctl | tee) "$@" ;;
        *) echo "machines.sh has no stand-in for: sudo $*" >&2 && return 1 ;;
    esac
}

systemctl() {
    case $* in
        "enable slotcast") ;;
        "start slotcast" | "enable --now slotcast") start_service ;;
        "stop slotcast" | "disable --now slotcast") end_service TERM ;;
        "restart slotcast") end_service TERM && start_service ;;
        *) echo "machines.sh has no stand-in for: systemctl $*" >&2 && return 1 ;;
    esac
}

start_service() {
    local machine
    machine=$MACHINES/$(readlink "$MACHINES/current")
    [ ! -e "$machine/pid" ] || return 0
    # The node must keep its own files when the shell goes elsewhere, and only one machine could have 127.0.0.1.
    sed -e "s|$MACHINES/current|$machine|" -e "s|^bind .*|bind ${machine##*/}|" \
        "$machine/etc/slotcast/slotcast.conf" > "$machine/running.conf"
    : > "$machine/journal"
    "$MACHINES/slotcast" "$machine/running.conf" >> "$machine/journal" 2>&1 &
    echo $! > "$machine/pid"
    until grep -qi 'ready to accept' "$machine/journal"; do
        kill -0 $! || { cat "$machine/journal" && return 1; }
        sleep 0.05
    done
}

# Takes the signal's name.
end_service() {
    local pid
    [ -e "$MACHINES/current/pid" ] || return 0
    pid=$(< "$MACHINES/current/pid")
    rm "$MACHINES/current/pid"
    kill "-$1" "$pid"
    wait "$pid" || [ "$1" = KILL ]
}

# The machines with these addresses die, with all their files.
lose_machines() {
    local address
    for address in "$@"; do
        log_in "$address"
        end_service KILL
        rm -r "${MACHINES:?}/$address"
    done
}

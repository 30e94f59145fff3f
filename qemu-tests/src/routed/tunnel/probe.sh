#!/bin/sh
# probe.sh FUNCTION [ARGUMENT...]: network probes that run on a test machine. The image has socat, but no ping, awk or cmp.
set -eu
cd /run/probe

# Runs a function or a program in the network namespace of this node's probe pod.
in_pod() {
    pid=$(pgrep -of '^socat -U TCP6-LISTEN:8080')
    nsenter -t "$pid" -n sh probe.sh "$@"
}

# Starts a function or a program that outlives the command.
background() {
    sh probe.sh "$@" </dev/null >>background.log 2>&1 &
}

wait_for_listener() { # PORT
    timeout 30 sh -c "until ss -Hlntu sport = :$1 | grep -q .; do sleep 0.2; done"
}

# Prints the server's node, and the client address that the server sees.
identify() { # ADDRESS:PORT
    timeout --foreground 30 socat -u "TCP:$1" -
}

# Sends repetitions of TEXT to an echo server, and compares the response. With UDP, the bytes are one datagram.
round_trip() { # SOCAT_ADDRESS BYTES TEXT
    yes "$3" 2>/dev/null | head -c "$2" >request
    timeout --foreground 60 socat -t60 - "$1,readbytes=$2" <request >response
    wc -c <response
    [ "$(cksum <request)" = "$(cksum <response)" ]
}

# Prints the segment size of a new connection.
segment_size() { # ADDRESS:PORT
    timeout --foreground 30 socat "TCP:$1" 'SYSTEM:ss -Htni state established >sockets'
    sed -n 's/.* mss:\([0-9]*\).*/\1/p' sockets
}

send() { # ADDRESS:PORT TEXT
    echo "$2" | socat -u - "UDP-SENDTO:$1"
}

# Appends all datagrams for a port to a file.
record() { # PORT FILE
    background socat -u "UDP6-RECV:$1" "OPEN:$2,creat,append"
    wait_for_listener "$1"
}

# Sends two numbered datagrams per second until stop_stream.
stream() { # ADDRESS:PORT
    touch streaming
    number=0
    while [ -e streaming ]; do
        number=$((number + 1))
        echo "$number"
        sleep 0.5
    done | tee sent | socat -u - "UDP-SENDTO:$1"
}

# Prints the number of datagrams sent. Fails if the stream has ended early.
stop_stream() {
    pgrep -f '^socat -u - UDP-SENDTO' >/dev/null
    rm streaming
    sleep 2
    wc -l <sent
}

"$@"

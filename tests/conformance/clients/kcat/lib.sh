# What the scripts share. Every script is one test: it passes when it ends with status 0.
topic() { echo "kcat-$(basename "$0" .sh)-$$-$RANDOM"; }
same() { # same EXPECTED ACTUAL
    [ "$1" = "$2" ] || { printf 'expected:\n%s\nfound:\n%s\n' "$1" "$2" >&2; exit 1; }
}
# The time limits only detect a hang. By default, kcat waits for metadata and offsets for only 5 s.
KCAT=(timeout 120 kcat -m 120)
kc() { "${KCAT[@]}" -b "$BOOTSTRAP" "$@"; }
wait_for() { # wait_for COMMAND...: run a command until it succeeds
    local deadline=$((SECONDS + 120))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || { echo "still waiting for: $*" >&2; exit 1; }
        sleep 0.1
    done
}
rejected() { # rejected MESSAGE ARGUMENT...: kcat reports this error instead of listing metadata
    kcat -m 120 "${@:2}" -L > "metadata.$$" 2> "errors.$$" &
    wait_for grep -qsi "$1" "errors.$$"
    kill -KILL $! 2> /dev/null || true # kcat retries until its timeout, even after SIGTERM
    wait
    same "" "$(cat "metadata.$$")"
}
wrong_password() { # wrong_password MECHANISM
    rejected "authentication fail" -X security.protocol=SASL_PLAINTEXT -b "$BOOTSTRAP_SASL_PLAINTEXT" \
        -X "sasl.mechanism=$1" -X "sasl.username=$SASL_USER" -X sasl.password=wrong
}
sasl() { # sasl MECHANISM PASSWORD ARGUMENT...
    "${KCAT[@]}" -X security.protocol=SASL_PLAINTEXT -b "$BOOTSTRAP_SASL_PLAINTEXT" -X "sasl.mechanism=$1" \
        -X "sasl.username=$SASL_USER" -X "sasl.password=$2" "${@:3}"
}
round_trip() { # round_trip COMMAND...: produce and consume through a command like kc
    local name; name=$(topic)
    seq 50 | "$@" -P -t "$name" -X acks=all
    same "$(seq 50)" "$("$@" -C -t "$name" -o beginning -e -q)"
}

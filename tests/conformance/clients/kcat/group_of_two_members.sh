. "$(dirname "$0")/lib.sh"
t=$(topic); g=$t-group
seq 10 | kc -P -t "$t"
trap 'kill $(jobs -p); wait' EXIT
for member in 1 2; do
    "${KCAT[@]}" -b "$BOOTSTRAP" -G "$g" "$t" -u -X auto.offset.reset=earliest -X heartbeat.interval.ms=200 \
        > "member-$member.$$" 2> "rebalances-$member.$$" &
    wait_for grep -qs "assigned:" "rebalances-$member.$$"
done
seq 11 20 | kc -P -t "$t"
has_all_records() { [ "$(cat member-?.$$ | sort -nu)" = "$(seq 20)" ]; }
wait_for has_all_records

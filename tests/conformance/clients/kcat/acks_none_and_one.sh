. "$(dirname "$0")/lib.sh"
round_trip kc -X acks=1
t=$(topic)
seq 20 | kc -P -t "$t" -X acks=0
has_all_records() { [ "$(kc -C -t "$t" -o beginning -e -q)" = "$(seq 20)" ]; }
wait_for has_all_records

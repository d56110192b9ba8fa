. "$(dirname "$0")/lib.sh"
round_trip "${KCAT[@]}" -b "$BOOTSTRAP_SSL" -X security.protocol=SSL -X "ssl.ca.location=$CA_FILE" \
    -X ssl.endpoint.identification.algorithm=none

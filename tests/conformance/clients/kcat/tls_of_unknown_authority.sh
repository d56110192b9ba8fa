. "$(dirname "$0")/lib.sh"
rejected "certificate verify failed" -b "$BOOTSTRAP_SSL" -X security.protocol=SSL -X ssl.endpoint.identification.algorithm=none

. "$(dirname "$0")/lib.sh"
wrong_password SCRAM-SHA-512

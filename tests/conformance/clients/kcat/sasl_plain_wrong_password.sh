. "$(dirname "$0")/lib.sh"
wrong_password PLAIN

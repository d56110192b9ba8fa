#!/bin/sh
# confluent-kafka's suite uses Kafka's script only for client quotas, with these arguments:
#   --bootstrap-server SERVERS --alter --add-config|--delete-config QUOTAS --entity-type clients --entity-name ID
case "$4 $7" in
  "--add-config clients") action=alter ;;
  "--delete-config clients") action=delete ;;
  *) echo "unexpected arguments: $*" >&2 && exit 2 ;;
esac
IFS=, # QUOTAS is a list
exec "$CONFORMANCE_PROGRAM" quotas "$action" --server "$2" --client-id "$9" $5

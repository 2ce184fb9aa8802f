#!/bin/bash
# Test program for kcat (librdkafka). Its arguments, input and output: see cross/compat/clients/kafkatools/doc.go.
# Without -E, kcat exits if its first bootstrap address is down before it has added the others ("1/1 brokers are down").
mode=$1 bootstrap=$2 topic=$3 group=$4
case $mode in
  list) kcat -b "$bootstrap" -L ;;
  produce)
    while read -r line; do # kcat reads its input in blocks, so each line has its own
      echo "$line" | kcat -b "$bootstrap" -E -P -t "$topic" -X enable.idempotence=true || exit
    done
    ;;
  consume) exec kcat -b "$bootstrap" -E -q -u -f '%p %o %s\n' -X auto.offset.reset=earliest -G "$group" "$topic" ;;
esac

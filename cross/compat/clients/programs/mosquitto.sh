#!/bin/bash
# Test program for mosquitto_pub and mosquitto_sub. Its input and output: see doc.go. It prints no "acked",
# because mosquitto_pub does not report acknowledgments.
publish_port=$1 subscribe_port=$2 version=${3/4/311} topic=$4
both=(-h 127.0.0.1 -V "$version" -k 5 -t "$topic" -c)
# With QoS 2, libmosquitto loses messages after a PUBLISH was resent: see docs/reference/mqtt.md.
subscriber=("${both[@]}" -p "$subscribe_port" -i "$topic-subscriber" -q 1)

mosquitto_sub "${subscriber[@]}" -E && echo subscribed
mosquitto_sub "${subscriber[@]}" -F 'got %p' &
exec 3> >(exec mosquitto_pub "${both[@]}" -p "$publish_port" -i "$topic-1" -q 1 -l)
exec 4> >(exec mosquitto_pub "${both[@]}" -p "$publish_port" -i "$topic-2" -q 2 -l)
while read -r qos reading; do
  case $qos in
    1) echo "$reading" >&3 ;;
    2) echo "$reading" >&4 ;;
  esac
  echo "accepted $reading"
done

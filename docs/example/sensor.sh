#!/bin/sh
# Two thermometers that publish a reading every second.
c=70
while sleep 1; do
  c=$((c >= 80 ? 70 : c + 1))
  mosquitto_pub -h cistern -q 1 -t plant/line1/temp -m "{\"c\":$c.3}"
  mosquitto_pub -h cistern -q 1 -t plant/line2/temp -m "{\"c\":$((140 - c)).5}"
done

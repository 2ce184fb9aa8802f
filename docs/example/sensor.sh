#!/bin/sh
# Two thermometers that publish a reading every second.
publish() { until mosquitto_pub -h cistern -q 1 -t "$1" -m "$2"; do sleep 1; done; } # until the gateway acknowledges it
c=70
while sleep 1; do
  c=$((c >= 80 ? 70 : c + 1))
  publish plant/line1/temp "{\"c\":$c.3}"
  publish plant/line2/temp "{\"c\":$((140 - c)).5}"
done

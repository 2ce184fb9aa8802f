#!/bin/sh
# run.sh BROKERS [DIR]      runs CountReadings.java.
# run.sh merge FILE [DIR]   runs MergeSites.java, with options such as those in merge.properties.
# Both need JDK 25 and Maven. The first run downloads the libraries into DIR.
set -e
here=$(cd "$(dirname "$0")" && pwd)
job=CountReadings
if [ "${1:-}" = merge ]; then
  job=MergeSites
  shift
fi
argument=${1:?usage: run.sh BROKERS [DIR], or run.sh merge FILE [DIR]}
libs=${2:-libs}
case $libs in /*) ;; *) libs=$here/$libs ;; esac
test -d "$libs" || { mvn -B -q -f "$here/pom.xml" dependency:copy-dependencies -DoutputDirectory="$libs.new"; mv "$libs.new" "$libs"; }
exec java -Xmx512m --enable-native-access=ALL-UNNAMED -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -cp "$libs/*" "$here/$job.java" "$argument"

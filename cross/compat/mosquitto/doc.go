// Package mosquitto is a differential test of Cistern against Mosquitto.
//
// From a seed, it generates a mosquitto.conf (listeners, addresses, passwords, ACLs, TLS, bridges) and a
// script for several clients. It runs the script against a real Mosquitto and against the result of `cistern
// import-mosquitto`, both standalone and as a three-node site. The two must accept the same clients and
// deliver the same messages in the same order. The only exceptions are the rows of "Differences from
// Mosquitto" in docs/reference/mqtt.md (see differences_test.go). If the importer reports a difference, the test only
// requires that Cistern accept no client that Mosquitto rejects.
//
// A second kind of script has two bridges. It cuts the link of each, may restart its broker, and publishes at all
// three brokers in the meantime (see outage_test.go).
//
// `.ci/run` runs a few seeds, and `make explore` runs new ones. Both require Mosquitto. To
// reproduce a failure:
//
//	CISTERN_SEED=123 go test -tags e2e -run TestStandalone ./cross/compat/mosquitto
package mosquitto

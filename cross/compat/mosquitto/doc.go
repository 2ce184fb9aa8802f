// Package mosquitto is the differential test against Mosquitto.
//
// From a seed it generates a mosquitto.conf (listeners, addresses, passwords, ACLs, TLS, bridges) and a script for some clients.
// It runs the script against the real Mosquitto, and then against the result of `cistern import-mosquitto`, standalone and as a
// three-node site. Who gets in, and who receives what in which order, must match. The only exceptions are the rows of
// "Differences from Mosquitto" in docs/mqtt.md: see differences_test.go. If the importer reports a difference, the test only
// requires that the result lets in nobody whom Mosquitto rejects.
//
// `make e2e` runs a few fixed seeds, and `make compat` many new ones. Both need Mosquitto. To repeat a failure:
//
//	CISTERN_SEED=123 go test -tags e2e -run TestStandalone ./cross/compat/mosquitto
package mosquitto

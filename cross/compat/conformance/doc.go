// Package conformance tests a gateway with two public test suites for MQTT servers:
// github.com/eclipse/paho.mqtt.testing, and test/broker of github.com/eclipse/mosquitto.
//
// `make verify CHECKS=conformance` downloads both to build/suites. If they are in another directory, set CISTERN_SUITES to its
// path. The tests require the "verify" build tag and python3.
package conformance

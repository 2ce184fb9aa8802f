// Package conformance tests a gateway with two public test suites for MQTT servers:
// github.com/eclipse/paho.mqtt.testing, and test/broker of github.com/eclipse/mosquitto.
//
// `make suites` downloads both to build/suites. If they are in another folder, set CISTERN_SUITES to
// it. The tests have the build tag "verify" and need python3.
package conformance

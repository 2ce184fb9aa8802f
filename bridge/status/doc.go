// Package status defines the plain data types that the drain, the downlink, the MQTT server and the MQTT
// sources use to report their state. Their JSON encoding is part of the admin API. They live in a separate
// package so that API clients do not have to link any of those components.
package status
